"""What weeks in production do to one runner: the application migrates twice, and passwords and roles are replaced."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from chaos.producers import by_psycopg
from chaos.verdict import judge, judge_keys
from chaos.world import TABLE, Connection, World, register
from factories.jobs import call, value
from rotation import FUNCTION, SECRET, Login, password_server
from runnerkit import TERM, eventually, faults

KINDS: Final = ("read_item", "read_with_django", "read_with_sqlalchemy")
HANDLERS: Final = """
import django, psycopg, sqlalchemy
from django.conf import settings
from django.db import connection, transaction
from sqlalchemy.orm import Session
from rotating import current_dsn

settings.configure(DATABASES={"default": {"ENGINE": "leased", "NAME": "mdm", "CONN_MAX_AGE": None}})
django.setup()
engine = sqlalchemy.create_engine(
    "postgresql+psycopg://", creator=lambda: psycopg.connect(current_dsn(), prepare_threshold=None)
)

def work(execute, job):
    execute("select * from public.item where id = %s", (1,))
    execute("select pg_sleep(%s)", (0.02,))  # so that a dropped role interrupts some jobs
    execute("insert into public.effect (job_id, part) values (%s, 0)", (job.id,))

def read_item(job, ctx):
    work(ctx.connection().execute, job)

def read_with_django(job, ctx):
    with transaction.atomic():
        work(connection.cursor().execute, job)
        ctx.finish(connection)

def read_with_sqlalchemy(job, ctx):
    with Session(engine) as session, session.begin():
        work(session.connection().exec_driver_sql, job)
        ctx.finish(session)

HANDLERS = {each.__name__: each for each in (read_item, read_with_django, read_with_sqlalchemy)}
"""
DJANGO_BACKEND: Final = """
from django.db.backends.postgresql import base
from psycopg.conninfo import conninfo_to_dict
from rotating import current_dsn

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        return super().get_connection_params() | conninfo_to_dict(current_dsn())
"""
APPLICATION: Final = """
    create table public.item (id int primary key, price int);
    insert into public.item values (1, 100);
    grant all on public.item, public.effect to mdm_worker;
"""
MIGRATIONS: Final = ("alter table public.item add note text", "alter table public.item alter price type numeric")
JOBS_BETWEEN: Final = 40  # enough for a driver to prepare the handler's statements on each worker's connection
COUNT: Final = "select count(*) from mdm.aa_job where status::text = any(%s)"
OLDER_TRANSACTIONS: Final = "select count(*) from pg_stat_activity where usename = %s and xact_start < %s"


def run(world: World, _: Connection) -> None:
    with password_server() as (conn, server), TemporaryDirectory(prefix="chaos-") as folder:
        conn.execute(TABLE + APPLICATION)
        register(conn, *KINDS)
        login = Login(conn, server, Path(folder))
        (login.folder / "items.py").write_text(HANDLERS)
        (login.folder / "leased").mkdir()
        (login.folder / "leased" / "base.py").write_text(DJANGO_BACKEND)
        producer = by_psycopg(server, list(KINDS), 0.01)
        rounds = 2 if world.quick else 10
        with login.command("", "--dsn-from", FUNCTION, "--handlers", "items", "--kinds", ",".join(KINDS)) as runner:
            producer.start()
            for migration in MIGRATIONS:
                _let_jobs_run(conn)
                conn.execute(migration)
                for number in range(rounds):
                    _let_jobs_run(conn)
                    _change_password(conn, login)
                    _let_jobs_run(conn)
                    login.end_lease(assumes_role=number % 2 == 0)
            _let_jobs_run(conn)
            producer.stop()
            eventually(lambda: not value(conn, COUNT, ["pending", "running", "failed"]))
            runner.signal(TERM)
            world.expect(runner.end() == 0, f"the runner did not last: {runner.log[-300:]}")
            world.expect(not faults(runner.log), faults(runner.log))
            world.expect(SECRET not in runner.log, "the log shows a password")
        retried = conn.execute("select id, last_error from mdm.aa_job where attempts <> 1").fetchall()
        world.expect(not retried, f"{len(retried)} jobs needed another attempt, such as {retried[:3]}")
        judge_keys(world, conn, producer.committed, producer.rolled_back)
        outcomes = dict(judge(world, conn, dict.fromkeys(KINDS, "effect")))
        changes = len(MIGRATIONS) * rounds
        released = value(conn, "select count(*) from mdm.aa_job where releases > 0")
        print(f"  {len(MIGRATIONS)} migrations, {changes} new passwords, {changes} dropped roles")
        print(f"  jobs: {outcomes}, of which {released} were released")


def _let_jobs_run(conn: Connection) -> None:
    wanted = value(conn, COUNT, ["done"]) + JOBS_BETWEEN
    eventually(lambda: value(conn, COUNT, ["done"]) >= wanted)


def _change_password(conn: Connection, login: Login) -> None:
    """Also make the runner log in again, at a moment when that interrupts no job's login or transaction."""
    for kind in KINDS:
        call(conn, "pause_kind", job_kind=kind)
    paused_at = value(conn, "select now()")
    eventually(lambda: not value(conn, OLDER_TRANSACTIONS, login.user, paused_at))  # such as a claim in flight
    eventually(lambda: not value(conn, COUNT, ["running"]))
    login.rotate()
    login.end_sessions()
    for kind in KINDS:
        call(conn, "resume_kind", job_kind=kind)
