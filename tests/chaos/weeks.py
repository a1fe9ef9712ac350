"""What weeks in production do to one runner: the application migrates twice, and the password changes several times."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from chaos.producers import by_psycopg
from chaos.verdict import judge, judge_keys
from chaos.world import TABLE, Connection, World, register
from factories.jobs import call, value
from rotation import FUNCTION, SECRET, Login, password_server
from runnerkit import TERM, eventually, faults

KIND: Final = "read_item"
HANDLERS: Final = """
def read_item(job, ctx):
    ctx.connection().execute("select * from public.item where id = %s", (1,)).fetchone()
    ctx.connection().execute("insert into public.effect (job_id, part) values (%s, 0)", (job.id,))

HANDLERS = {"read_item": read_item}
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
        register(conn, KIND)
        login = Login(conn, server, Path(folder))
        (login.folder / "items.py").write_text(HANDLERS)
        producer = by_psycopg(server, [KIND], 0.01)
        passwords = 2 if world.quick else 10
        with login.command("", "--dsn-from", FUNCTION, "--handlers", "items", "--kinds", KIND) as runner:
            producer.start()
            for migration in MIGRATIONS:
                _let_jobs_run(conn)
                conn.execute(migration)
                for _round in range(passwords):
                    _let_jobs_run(conn)
                    _change_password(conn, login)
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
        outcomes = dict(judge(world, conn, {KIND: "effect"}))
        print(f"  {len(MIGRATIONS)} migrations, {len(MIGRATIONS) * passwords} new passwords; jobs: {outcomes}")


def _let_jobs_run(conn: Connection) -> None:
    wanted = value(conn, COUNT, ["done"]) + JOBS_BETWEEN
    eventually(lambda: value(conn, COUNT, ["done"]) >= wanted)


def _change_password(conn: Connection, login: Login) -> None:
    """Also make the runner log in again, at a moment when that interrupts no job's transaction."""
    login.rotate()
    call(conn, "pause_kind", job_kind=KIND)
    paused_at = value(conn, "select now()")
    eventually(lambda: not value(conn, OLDER_TRANSACTIONS, login.user, paused_at))  # such as a claim in flight
    eventually(lambda: not value(conn, COUNT, ["running"]))
    login.end_sessions()
    call(conn, "resume_kind", job_kind=KIND)
