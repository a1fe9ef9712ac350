"""A server that asks for passwords, a login whose password changes, and an application that reads it from a file."""

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path

import psycopg
from psycopg.conninfo import make_conninfo

from devkit.devserver import Server
from factories.jobs import Connection, enqueue, status, value
from runnerkit import PATH, Command, eventually, jobrunner
from servers.cluster import running_server
from watched import blocked

SECRET = "s3cret"  # every password begins with it, so that a test can look for any of them in a log
PRIVILEGES = "mdm_worker, mdm_producer, mdm_monitor"
GROUP = "shop"  # the role that a login may assume
FUNCTION = "rotating:current_dsn"
APPLICATION = """
import os
import time
from pathlib import Path

HERE = Path(__file__).parent

def current_dsn():
    return (HERE / "dsn").read_text().strip()

def connects(job, ctx):
    ctx.connection().execute("select")
    (HERE / "variable").write_text(os.environ.get("JOBRUNNER_DSN", "unset"))

def waits(job, ctx):
    (HERE / "waiting").touch()
    while not (HERE / "go").exists():
        time.sleep(0.02)

HANDLERS = {"connects": connects, "waits": waits}
"""
HOLD_CLAIMS = """
    create function public.hold_claim() returns trigger language plpgsql
      as 'begin perform pg_advisory_xact_lock_shared(1); return null; end';
    create trigger hold_claim after update on mdm.aa_job
      for each row when (new.attempts > old.attempts) execute function public.hold_claim()
"""
_numbers = count(1)


def ask_for_passwords(conn: Connection, server: Server) -> None:
    """Let only the superuser in without a password."""
    Path(value(conn, "show hba_file")).write_text("local all postgres trust\nlocal all all scram-sha-256\n")
    conn.execute("select pg_reload_conf()")
    eventually(lambda: _asks_for_password(server))


def _asks_for_password(server: Server) -> bool:
    try:
        psycopg.connect(server.dsn(), user="absent").close()
    except psycopg.OperationalError as error:
        return "no password supplied" in str(error)
    return False


def ending(conn: Connection, job_id: int) -> str:
    """Wait until a job has ended, and return its status."""
    eventually(lambda: status(conn, job_id) not in ("pending", "running"))
    return status(conn, job_id)


@contextmanager
def claim_in_progress(conn: Connection, kind: str) -> Iterator[int]:
    """Enqueue a job, and yield its ID while a runner's claim has taken it but not yet committed. Needs HOLD_CLAIMS."""
    conn.execute("select pg_advisory_lock(1)")
    try:
        job_id = enqueue(conn, kind)
        eventually(lambda: blocked(conn, "mdm.claim_job("))
        yield job_id
    finally:
        conn.execute("select pg_advisory_unlock(1)")


class Login:
    """A role of its own. The file `dsn` in its folder has its current DSN, and `rotating.py` reads that file."""

    def __init__(self, conn: Connection, server: Server, folder: Path) -> None:
        self.folder = folder
        self._conn = conn
        self._server = server
        (folder / "rotating.py").write_text(APPLICATION)
        self.replace_role()

    @property
    def dsn(self) -> str:
        return make_conninfo(self.without_password, password=self.password)

    @property
    def without_password(self) -> str:
        return make_conninfo(self._server.dsn(), user=self.user)

    def replace_role(self, *, assumes_role: bool = False) -> None:
        """Go on with a new role, as Vault does."""
        self.user = f"rotated_{next(_numbers)}"
        self._conn.execute(f"create role {self.user} login in role {GROUP if assumes_role else PRIVILEGES}")
        if assumes_role:
            self._conn.execute(f"alter role {self.user} set role {GROUP}")
        self.rotate()

    def end_lease(self, *, assumes_role: bool = False) -> None:
        """Replace the role, and drop the old one."""
        old = self.user
        self.replace_role(assumes_role=assumes_role)
        self._conn.execute(f"drop role {old}")

    def drop_role(self) -> None:
        self._lock_out(f"drop role {self.user}")

    def revoke_worker(self) -> None:
        self._lock_out(f"revoke mdm_worker from {self.user}")

    def _lock_out(self, statement: str) -> None:
        """Run the statement, and wait for the transactions that the role has begun before it.

        The server checks a call's privilege only at its start, so a claim in progress could still take a later job.
        """
        role = value(self._conn, "select %s::regrole::oid", self.user)
        self._conn.execute(statement)
        changed_at = value(self._conn, "select now()")
        earlier = "select count(*) from pg_stat_activity where usesysid = %s and xact_start < %s"
        eventually(lambda: not value(self._conn, earlier, role, changed_at))

    def current_dsn(self) -> str:
        """The published DSN, which is never half changed."""
        return (self.folder / "dsn").read_text().strip()

    def rotate(self, password: str | None = None) -> None:
        """Set a password, by default a new one, and publish it."""
        self.password = password or f"{SECRET}-{next(_numbers)}"
        self._conn.execute(f"alter role {self.user} password '{self.password}'")
        (self.folder / "dsn.new").write_text(self.dsn + "\n")
        (self.folder / "dsn.new").replace(self.folder / "dsn")

    def end_sessions(self, name: str = "%") -> None:
        query = "select pg_terminate_backend(pid) from pg_stat_activity where usename = %s and application_name like %s"
        self._conn.execute(query, (self.user, f"jobrunner {name}"))

    def command(self, dsn: str, *arguments: str, **environ: str) -> AbstractContextManager[Command]:
        """Start `jobrunner` where it finds the application."""
        return jobrunner(dsn, *arguments, PYTHONPATH=os.pathsep.join([str(self.folder), PATH]), **environ)

    def shorten_lockout(self) -> None:
        """Let the commands that start from now on give up after a second instead of two minutes."""
        (self.folder / "sitecustomize.py").write_text("import jobrunner.db.lockout as it\nit.LOCKOUT_SECONDS = 1\n")


@contextmanager
def password_server() -> Iterator[tuple[Connection, Server]]:
    """A migrated server that asks for passwords, and a superuser's connection to it."""
    with running_server(migrated=True) as server, psycopg.connect(server.dsn(), autocommit=True) as conn:
        ask_for_passwords(conn, server)
        conn.execute(f"create role {GROUP} in role {PRIVILEGES}")
        yield conn, server
