"""Tables full of jobs that are no business of the caller's, and statistics that are not true."""

from typing import LiteralString

from factories.jobs import make_kind
from installed import bind_to_tenant
from planner.life import KIND, TENANTS, TWIN
from planner.plans import Connection

FOREIGN = "foreign"
INSERT: LiteralString = """
    insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, available_at)
    select {tenant}, '{kind}', {priority}, 5, clock_timestamp() + interval '{due}'
    from generate_series(1, {rows}) g
"""
# Of 998 tenants: the last two of the thousand have nothing.
TENANT: LiteralString = "('00000000-0000-0000-0000-' || lpad((g % 998)::text, 12, '0'))::uuid"
# Jobs of another kind that go first, jobs of ours that are not due (in five priorities), jobs of other tenants.
LOADS: dict[str, dict[str, str]] = {
    "foreign": {"tenant": "null", "kind": FOREIGN, "priority": "1", "due": "-1 hour"},
    "not-due": {"tenant": "null", "kind": KIND, "priority": "g % 5 + 1", "due": "10 hours"},
    "tenants": {"tenant": TENANT, "kind": KIND, "priority": "101", "due": "-1 second"},
}
WAIT_TABLES = ("aa_job_wait", "aa_job_wait_item", "aa_job_wait_event", "aa_job_signal")
# Each waits for a child that is not due and for a signal, with a timeout. As many other signals have been sent.
OPEN_WAITS: LiteralString = """
    do $$
    declare
      v_job mdm.aa_job;
    begin
      for v_job in
        insert into mdm.aa_job (job_kind, priority, max_attempts, available_at)
        select 'foreign', 1, 5, mdm._waiting_time() from generate_series(1, {rows})
        returning *
      loop
        insert into mdm.aa_job_wait (job_id, wait_no, name, state, size, deadline)
        values (v_job.id, 1, 'load', 'open', 2, '2100-01-01');
        with child as (
          insert into mdm.aa_job (job_kind, priority, max_attempts, available_at)
          values ('foreign', 1, 5, '2100-01-01')
          returning id)
        insert into mdm.aa_job_wait_item (job_id, wait_no, place, child_id, signal)
        values (v_job.id, 1, 1, (select id from child), null), (v_job.id, 1, 2, null, 'unsent ' || v_job.id);
        insert into mdm.aa_job_wait_event (due_at, waiter_id) values ('2100-01-01', v_job.id);
        insert into mdm.aa_job_signal (key, value, expires_at) values ('sent ' || v_job.id, 'null', '2100-01-01');
      end loop;
    end $$
"""


def tables(conn: Connection) -> set[str]:
    return {name for (name,) in conn.execute("select tablename::text from pg_tables where schemaname = 'mdm'")}


def prepare(conn: Connection) -> None:
    """Two kinds of one priority, a kind to fill the table with, and a thousand tenants; no autovacuum."""
    for table in tables(conn):
        conn.execute(f"alter table mdm.{table} set (autovacuum_enabled = off)".encode())
    for kind in (KIND, TWIN, FOREIGN):
        make_kind(conn, kind, retention_done="1 hour", retention_dlq="1 hour", retention_failed="1 hour")
    conn.execute("insert into mdm.aa_tenant (id) select unnest(%s::uuid[])", (TENANTS,))


def fill(conn: Connection, load: str, rows: int, **other: str) -> None:
    """Fill the table with jobs of a load."""
    conn.execute(INSERT.format(rows=rows, **{**LOADS[load], **other}).encode())


def fill_waits(conn: Connection, rows: int) -> None:
    """Fill the tables of waits with workflows for which nothing happens."""
    conn.execute(OPEN_WAITS.format(rows=rows).encode())


def analyze(conn: Connection) -> None:
    for table in ("aa_job", *WAIT_TABLES):
        conn.execute(f"vacuum analyze mdm.{table}".encode())


def analyze_other_tables(conn: Connection) -> None:
    """Do what autovacuum may do at any time: get to the small tables before the large ones."""
    for table in tables(conn) - {"aa_job", *WAIT_TABLES}:
        conn.execute(f"vacuum analyze mdm.{table}".encode())


def make_statistics(conn: Connection, statistics: str) -> None:
    """Tell the planner something that will not be true."""
    if statistics == "of-one-tenant":
        fill(conn, "tenants", 20_000, tenant=f"'{TENANTS[1]}'")
    if statistics != "never":
        analyze(conn)
    if statistics == "of-one-tenant":
        conn.execute("truncate mdm.aa_job")


def isolate_tenants(conn: Connection) -> None:
    """Bind a login to a tenant. That applies the tenant policy to our functions, and changes their plans."""
    bind_to_tenant(conn, "somebody", TENANTS[0])
