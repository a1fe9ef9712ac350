"""The servers and databases that the tests run on: ours as root and as anybody, in memory where there is room."""

import atexit
import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from time import monotonic, sleep
from typing import Any, LiteralString

import psycopg
import pytest
from psycopg import sql

from devkit import devserver
from devkit.devbinaries import debian_bin
from devkit.devserver import Server
from devkit.leftovers import SHM, prefix
from jobrunner import schema
from sqlcoverage import databases, sql_coverage

ROOT = Path(__file__).resolve().parents[3]
ROLES = ("mdm_owner", "mdm_producer", "mdm_worker", "mdm_admin", "mdm_monitor", "mdm_indexer", "mdm_platform")
# Nothing here survives a power cut, and nothing has to. Deadlocks are found quickly.
OPTIONS = {
    "fsync": "off",
    "synchronous_commit": "off",
    "full_page_writes": "off",
    "max_connections": "200",
    "deadlock_timeout": "200ms",
    "shared_buffers": "128MB",
}
CLUSTERS = "MDM_TEST_CLUSTERS"  # in the environment: the directory of `share_clusters`
_numbers = count(1)


@dataclass(frozen=True, slots=True)
class PgServer:
    """The session's server, in the words of pytest-postgresql (depends_on)."""

    server: Server
    host: str
    port: int
    user: str
    password: str = ""
    options: str = ""
    maintenance_dbname: str = "postgres"
    template_dbname: str = devserver.DATABASE
    dbname: str = "mdm_template"

    def dsn(self, dbname: str) -> str:
        """Return the URI of a database, as the installer (a superuser)."""
        return self.server.dsn(dbname)


def make_base() -> Path:
    """Make a short directory for a server: in memory when that has a GiB, since template copies are 5-20x quicker."""
    roomy = SHM.is_dir() and os.access(SHM, os.W_OK | os.X_OK) and shutil.disk_usage(SHM).free >= 1 << 30
    return Path(tempfile.mkdtemp(prefix=prefix(), dir=SHM if roomy else None))


def has_pg_cron(binaries: Path) -> bool:
    """Whether these binaries come with pg_cron."""
    major = binaries.parent
    return any((major / "lib").glob("pg_cron.so")) or Path(f"/usr/lib/postgresql/{major.name}/lib/pg_cron.so").exists()


def share_clusters() -> None:
    """Give the processes that this one starts a directory for the clusters that they copy."""
    base = make_base()
    base.chmod(0o755)
    atexit.register(shutil.rmtree, base)
    os.environ[CLUSTERS] = str(base)


def cluster_files(name: str, install: Callable[[Server], object] | None = None) -> Path:
    """Return the data directory of a stopped server on which `install` has run. Each name is made once a run."""
    if CLUSTERS not in os.environ:
        share_clusters()
    base = Path(os.environ[CLUSTERS], name)
    with base.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not base.exists():
            with _server(cluster_files("blank") if install else None, OPTIONS) as server:
                if install:
                    install(server)
                    vacuum_catalogs(server.dsn())
                devserver.stop(server)
                base.mkdir()
                server.data.rename(base / "data")
    return base / "data"


def vacuum_catalogs(dsn: str) -> None:
    """Spare each copy of a database the dead catalog rows of its installation. Our tables keep their statistics."""
    with psycopg.connect(dsn, autocommit=True) as conn:
        catalogs = "select relname from pg_class where relnamespace = 'pg_catalog'::regnamespace and relkind = 'r'"
        conn.execute(f"vacuum (freeze, analyze) {', '.join(name for (name,) in conn.execute(catalogs))}".encode())


@contextmanager
def _server(files: Path | None, options: dict[str, str], binaries: Path | None = None) -> Iterator[Server]:
    base = make_base()
    if files is not None:
        subprocess.run(["cp", "-a", files, base], check=True)
    server = devserver.start(base, binaries, options)
    try:
        yield server
    finally:
        devserver.stop(server)
        shutil.rmtree(base)


@contextmanager
def running_server(files: Path | None = None, *, migrated: bool = False, **options: str) -> Iterator[Server]:
    """A separate server, for tests that stop, kill or reconfigure it. It starts from a copy of `files`, if given."""
    if migrated:
        files = cluster_files("migrated", lambda server: schema.migrate(server.dsn()))
    with _server(files or cluster_files("blank"), sql_coverage.options({**OPTIONS, **options})) as server:
        yield server
        if sql_coverage.wanted and devserver.running_pid(server) is not None:
            with psycopg.connect(server.dsn("postgres")) as conn:
                names = databases(conn)
            for name in names:
                sql_coverage.add(server.dsn(name))


@contextmanager
def server_with_pg_cron(settings: Mapping[str, str] | None = None) -> Iterator[Server]:
    """A new server that runs pg_cron in its database `mdm`. The embedded server lacks it, so Debian's stands in."""
    binaries = next((each for each in (devserver.find_bin(), debian_bin()) if each and has_pg_cron(each)), None)
    if binaries is None:
        missing("pg_cron", "no server here comes with it: apt-get install postgresql-15-cron")
    options = {
        "shared_preload_libraries": "pg_cron",
        "cron.database_name": "mdm",
        "cron.use_background_workers": "on",
        "max_worker_processes": "20",
    }
    with _server(None, {**OPTIONS, **options, **(settings or {})}, binaries) as server:
        yield server


@contextmanager
def unrelated_server(**options: str) -> Iterator[Server]:
    """A server with a system identifier of its own. Those of `running_server` share theirs, as snapshots do."""
    with _server(None, {**OPTIONS, **options}) as server:
        yield server


@contextmanager
def debian_server() -> Iterator[Server]:
    """A new server of Debian's, which supports TLS, unlike the embedded one. Without it, any server."""
    with _server(None, OPTIONS, debian_bin()) as server:
        yield server


def crash(server: Server) -> None:
    """Stop the server as a power cut would."""
    command = [server.bin / "pg_ctl", "-D", server.data, "-m", "immediate", "-w", "stop"]
    assert devserver.run(command, server.base).returncode == 0


@contextmanager
def database(pg_server: PgServer, template: str | None = None) -> Iterator[str]:
    """A database of one's own, as a URI; dropped at the end whoever is still connected.

    Copied as files, which is quicker where nothing waits for a disk. Its sessions are ended before the drop, which
    looks every 100 ms only.
    """
    name = f"mdm_{next(_numbers)}"
    made, source = sql.Identifier(name), sql.Identifier(template or "template1")
    with psycopg.connect(pg_server.dsn("postgres"), autocommit=True) as admin:
        if template is not None:
            end_sessions(admin, template)
        admin.execute(sql.SQL("create database {} template {} strategy file_copy").format(made, source))
    try:
        yield pg_server.dsn(name)
        sql_coverage.add(pg_server.dsn(name))
    finally:
        with psycopg.connect(pg_server.dsn("postgres"), autocommit=True) as admin:
            admin.execute(sql.SQL("alter database {} allow_connections false").format(made))
            end_sessions(admin, name)
            admin.execute(sql.SQL("drop database {} with (force)").format(made))


def force_row_security(conn: psycopg.Connection[Any]) -> None:
    """Put a database in the state that binding its first login to a tenant leaves."""
    conn.execute("select mdm.force_row_security()")


def make_logins(conn: psycopg.Connection[Any]) -> None:
    """Make a login role test_<role> for each of our roles, a member of it."""
    for role in ROLES:
        login = sql.Identifier(f"test_{role}")
        if not conn.execute("select 1 from pg_roles where rolname = %s", (f"test_{role}",)).fetchone():
            conn.execute(sql.SQL("create role {} login in role {}").format(login, sql.Identifier(role)))


JOBS: LiteralString = """
    select id, job_kind, status, attempts, lease_no, available_at::text, claimed_at, completed_at, left(last_error, 200)
    from mdm.aa_job
    order by id
    limit 50
"""
SESSIONS: LiteralString = """
    select pid, application_name, state, wait_event_type, wait_event, left(query, 200)
    from pg_stat_activity
    where datname = current_database() and pid <> pg_backend_pid()
"""


def end_sessions(conn: psycopg.Connection[Any], name: str | None = None, *, keep: Sequence[int] = ()) -> None:
    """End the other sessions of a database, by default this one, and wait until they are gone.

    Not by the timeout of pg_terminate_backend: the server looks every 100 ms only, which is longer than most tests.
    """
    deadline = monotonic() + 30
    while conn.execute(
        "select pg_terminate_backend(pid) from pg_stat_activity"
        " where datname = coalesce(%s, current_database()) and pid <> pg_backend_pid()"
        " and backend_type = 'client backend' and pid <> all (%s::int[])",
        (name, list(keep)),
    ).fetchall():
        assert monotonic() < deadline, "a session of an earlier test does not end"
        sleep(0.001)


def what_it_holds(dsn: str) -> str:
    """Tell the first jobs of a database and its sessions, for whoever looks into a failure."""
    try:
        with psycopg.connect(dsn, connect_timeout=5, options="-c statement_timeout=5s") as conn:
            found = [*conn.execute(JOBS).fetchall(), *conn.execute(SESSIONS).fetchall()]
    except psycopg.Error as error:
        return str(error)
    return "\n".join("  ".join(map(str, row)) for row in found)


def missing(name: str, reason: str) -> None:
    """Skip the test for want of `name`, or fail it where MDM_REQUIRE (comma separated) says that it must be there."""
    if name in os.environ.get("MDM_REQUIRE", "").split(","):
        pytest.fail(f"{name} is required here, but {reason}")
    pytest.skip(f"{name}: {reason}")
