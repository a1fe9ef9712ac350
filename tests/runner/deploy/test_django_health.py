"""A Django connection that has just answered is not tested again, and yet one that was closed costs no attempt."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from devkit import devserver
from devkit.demo.ports import free_port
from devkit.devbinaries import debian_bin, own
from devkit.devserver import Server
from factories.jobs import Connection, enqueue, make_kind, statuses, value
from jobrunner.client.dropped_role import REQUIRE_ROLE
from runnerkit import eventually, jobrunner
from servers.certificates import self_signed
from servers.cluster import crash, debian_server, end_sessions, missing
from servers.pgbouncer import pgbouncer

pytestmark = pytest.mark.slow

POOL = {"pool": {"min_size": 8, "timeout": 10}}  # more broken connections than the pool would try within its timeout
CLIENTS = {
    "psycopg": {"CONN_MAX_AGE": None},
    "psycopg2": {"CONN_MAX_AGE": None},
    "pool": {"OPTIONS": POOL},
    "checked pool": {"OPTIONS": POOL, "CONN_HEALTH_CHECKS": True},
}
HANDLERS = """
import os
import sys
from pathlib import Path
from time import sleep

from asgiref.sync import sync_to_async
from django.db import connection, transaction

from jobrunner.integrations.django import health as django_health

if os.environ["CLIENT"] == "psycopg2":  # Django takes it only if psycopg is missing
    hidden, sys.modules["psycopg"] = sys.modules["psycopg"], None
    assert connection.Database.__name__ == "psycopg2"
    sys.modules["psycopg"] = hidden
if connection.pool:
    connection.pool.open(wait=True)

def write(job, ctx):
    django_health.FRESH_SECONDS = job.payload.get("fresh_seconds", 3600)  # however slow this machine is
    if gate := job.payload.get("gate"):
        Path(gate).touch()
        while Path(gate).exists():
            sleep(0.005)
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("insert into mark values (%s)", [job.id])
    if job.payload.get("closes"):
        connection.connection.close()

async def write_async(job, ctx):
    await sync_to_async(write)(job, ctx)

HANDLERS = {"write": write, "write_async": write_async}
"""


@dataclass
class Site:
    """A server of the application alone, so that the runner's own connections outlive its restarts."""

    server: Server
    options: dict[str, str]

    def end_sessions(self) -> None:
        with psycopg.connect(self.server.dsn(), autocommit=True) as conn:
            end_sessions(conn)

    def restart(self) -> None:
        devserver.stop(self.server)
        self.start()

    def crash(self) -> None:
        crash(self.server)
        self.start()

    def start(self) -> None:
        devserver.start(self.server.base, self.server.bin, self.options, port=self.server.port)

    def count_tests(self) -> int:
        """Return how often Django or its pool has tested a connection since the server's start."""
        lines = (self.server.base / "log").read_text().splitlines()
        return sum(line.rstrip().endswith(("statement: SELECT 1", "statement:", REQUIRE_ROLE)) for line in lines)


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with debian_server() as first:
        certificate, key = self_signed(first.base)
        own(certificate)
        own(key)
        tls = {"ssl": "on", "ssl_cert_file": str(certificate), "ssl_key_file": str(key)}
        options = {"listen_addresses": "127.0.0.1", "log_statement": "all", "fsync": "off"}
        if debian_bin():
            options |= tls
        devserver.stop(first)
        server = devserver.start(first.base, first.bin, options, port=free_port())
        with psycopg.connect(server.dsn()) as conn:
            conn.execute("create table mark (job_id bigint)")
        yield Site(server, options)


@pytest.fixture
def start(conn: Connection, dsn: str, site: Site, tmp_path: Path) -> Iterator[Callable[[str, str], str]]:
    """Start a runner with one worker, whose Django reaches the site with a client and by a route. Returns its DSN."""
    with ExitStack() as stack:

        def start(client: str, route: str) -> str:
            where = {"HOST": conninfo_to_dict(site.server.dsn())["host"], "PORT": site.server.port}
            environ = {"PYTHONPATH": str(tmp_path), "DJANGO_SETTINGS_MODULE": "mysettings", "CLIENT": client}
            if route == "tls":
                if "ssl" not in site.options:
                    missing("tls", "the embedded server has no TLS: apt-get install postgresql-15")
                where["HOST"] = "127.0.0.1"
                environ["PGSSLMODE"] = "require"  # libpq ignores it on the runner's own Unix sockets
            elif route != "socket":
                where = {"HOST": "127.0.0.1", "PORT": stack.enter_context(pgbouncer(site.server, mode=route))}
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": "mdm", "USER": "postgres", **where}
            (tmp_path / "mysettings.py").write_text(f"DATABASES = {{'default': {database | CLIENTS[client]}}}")
            (tmp_path / "myjobs.py").write_text(HANDLERS)
            for kind in ("write", "write_async"):
                make_kind(conn, kind, max_attempts=1)
            flags = ("--handlers", "myjobs", "--kinds", "write,write_async", "--concurrency", "1")
            stack.enter_context(jobrunner(dsn, *flags, **environ))
            return make_conninfo(site.server.dsn(), host=where["HOST"], port=where["PORT"])

        yield start


def run_jobs(conn: Connection, count: int, kind: str = "write", **payload: object) -> None:
    for _ in range(count):
        enqueue(conn, kind, payload)
    expect_done(conn)


def expect_done(conn: Connection) -> None:
    eventually(lambda: statuses(conn).keys() <= {"done", "dlq"})
    assert value(conn, "select min(last_error) from mdm.aa_job") is None
    assert statuses(conn).keys() == {"done"}


@pytest.mark.parametrize("client", CLIENTS)
def test_connection_is_tested_only_after_a_silence(conn: Connection, site: Site, start, client: str) -> None:
    start(client, "socket")
    run_jobs(conn, 20)  # until each connection of a pool has answered
    before = site.count_tests()
    run_jobs(conn, 10)
    assert site.count_tests() == before
    run_jobs(conn, 10, fresh_seconds=0)
    assert site.count_tests() == before + 10


@pytest.mark.parametrize(
    ("client", "route", "kind"),
    [
        ("psycopg", "socket", "write"),
        ("psycopg", "tls", "write"),
        ("psycopg", "session", "write"),
        ("psycopg", "transaction", "write"),
        ("psycopg2", "tls", "write"),
        ("pool", "socket", "write_async"),
        ("checked pool", "tls", "write"),
    ],
)
def test_closed_connection_costs_no_attempt(
    conn: Connection, site: Site, start, tmp_path: Path, client: str, route: str, kind: str
) -> None:
    site_dsn = start(client, route)
    gate = tmp_path / "gate"
    for incident in (site.end_sessions, site.restart, site.crash):
        run_jobs(conn, 10, kind)
        enqueue(conn, kind, {"gate": str(gate)})
        eventually(gate.exists)  # the job has begun, but has not used its connection yet
        incident()
        psycopg.connect(site_dsn).close()  # once a pooler has answered, it has also seen the incident
        gate.unlink()
        expect_done(conn)
    run_jobs(conn, 2, kind, closes=True)
