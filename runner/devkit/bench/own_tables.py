"""What an enqueue and a mail cost the database if a platform's own tables are large, against the same ones empty."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from kit import Bench
from machine import precise_seconds
from paces import connect, follow
from tables import Connection, number_of, settle

from devkit.demo.postbox import postbox

PRINCIPALS: Final = 50_000
SUPPRESSIONS: Final = 200_000
# The tables have only their keys, and the principals have no role_name yet.
TABLES: Final = """
    create schema mdm;
    create table mdm.aa_tenant (id uuid primary key, name text, metadata jsonb not null default '{}');
    create table mdm.aa_principal (id uuid primary key, name text not null, kind text);
    create table mdm.aa_principal_tenant (tenant_id uuid, principal_id uuid, primary key (tenant_id, principal_id));
    create table mdm.aa_email_suppression (id bigint generated always as identity primary key, tenant_id uuid,
      address text not null);
    insert into mdm.aa_tenant (id, name) values (md5('Acme')::uuid, 'Acme')"""
ROWS: Final = (
    "insert into mdm.aa_principal select gen_random_uuid(), 'user ' || n from generate_series(1, %(principals)s) n",
    "insert into mdm.aa_principal_tenant select md5('Acme')::uuid, id from mdm.aa_principal",
    """insert into mdm.aa_email_suppression (tenant_id, address)
       select md5('Acme')::uuid, md5(n::text) || '@example.org' from generate_series(1, %(suppressions)s) n""",
)
ENQUEUE: Final = "select mdm.enqueue_job('noop', '{}', md5('Acme')::uuid)"
SEND: Final = "select mdm.send_email(md5('Acme')::uuid, array[gen_random_uuid() || '@example.org'], 'News', 'Hello')"
SENT: Final = "select count(*) from mdm.aa_job where job_kind = 'email_send' and status = 'done'"


def own_tables(bench: Bench) -> None:
    """Let the two databases take turns, and compare the CPU of their backends."""
    enqueues, mails = (100, 20) if bench.quick else (2000, 300)
    with ExitStack() as stack:
        full = stack.enter_context(_adopted(bench, PRINCIPALS, SUPPRESSIONS))
        empty = stack.enter_context(_adopted(bench, 0, 0))
        costs: dict[tuple[str, str], list[float]] = {}
        for turn in range(bench.options.slices):
            for dsn in (full, empty) if turn % 2 else (empty, full):
                with connect(dsn) as conn:
                    costs.setdefault((dsn, "an enqueue"), []).append(_call(conn, ENQUEUE, enqueues))
                    costs.setdefault((dsn, "a mail"), []).append(_mail(bench, dsn, conn, mails))
    for work in ("an enqueue", "a mail"):
        measure = f"{PRINCIPALS:,} principals and {SUPPRESSIONS:,} suppressions, {work}: database CPU"
        bench.compare("platform", measure, costs[full, work], "ms", costs[empty, work], "empty tables")


@contextmanager
def _adopted(bench: Bench, principals: int, suppressions: int) -> Iterator[str]:
    """Yield a platform that has run the SQL which `migrate` prints, as it refuses and as it installs."""
    with bench.empty_database() as dsn:
        with connect(dsn) as conn:
            conn.execute(TABLES)
            for statement in ROWS:
                conn.execute(statement, {"principals": principals, "suppressions": suppressions})
            settle(conn)
            for _ in range(2):
                command = [str(Path(sys.executable).with_name("jobrunner")), "migrate", "--dsn", dsn]
                done = subprocess.run(command, capture_output=True, text=True, check=False)
                for cure, advice in re.findall(r"(?m)^  (\w.*;)$|blocks no writes: (.*)", done.stderr):
                    conn.execute((cure or advice).encode())
            if done.returncode:
                raise SystemExit(f"bench: {done.stderr}")
            conn.execute("select mdm.set_job_kind('noop')")
        yield dsn


def _call(conn: Connection, statement: str, times: int) -> float:
    """Return the milliseconds of CPU for each call, without the first, which compiles the functions."""
    conn.execute(statement.encode())
    before = precise_seconds(conn.info.backend_pid)
    for _ in range(times):
        conn.execute(statement.encode())
    return 1000 * (precise_seconds(conn.info.backend_pid) - before) / times


def _mail(bench: Bench, dsn: str, conn: Connection, mails: int) -> float:
    """Return the milliseconds of CPU for each mail, from its enqueue until a runner has sent it."""
    earlier = number_of(conn, SENT)
    enqueue_ms = _call(conn, SEND, mails - 1)
    with postbox() as (box, port):
        smtp = {"HOST": "127.0.0.1", "PORT": str(port), "FROM": "news@example.org", "TLS": "none"}
        environ = {f"JOBRUNNER_SMTP_{name}": value for name, value in smtp.items()}
        with bench.runner(dsn, kinds="email_send", environ=environ) as runner:
            pace = follow(conn, runner, lambda: number_of(conn, SENT) - earlier, mails)
    if len(box.raw) != mails:
        raise SystemExit(f"bench: {len(box.raw)} of {mails} mails have arrived")
    return enqueue_ms + 1000 * pace.cpu_seconds / mails
