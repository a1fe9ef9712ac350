"""purge_tenant leaves nothing of one tenant's job data, and all of another's."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

import pytest
from psycopg import sql
from psycopg.types.json import Jsonb

from factories.jobs import (
    Connection,
    Row,
    audit,
    call,
    fail,
    finish,
    make_job,
    make_kind,
    make_tenant,
    refused,
    snapshot,
    statuses,
    value,
    violations,
)
from runnerkit import eventually
from sessions import NO_WAIT

Connect = Callable[..., Connection]


def populate(conn: Connection, secret: str) -> UUID:
    """Create a tenant whose secret is wherever the engine stores user data."""
    tenant = make_tenant(conn)
    common = {"job_kind": make_kind(conn, f"k{tenant.hex}"), "tenant_id": str(tenant), "payload": {"pin": secret}}
    for end in ("done", "dlq", "discard_job", "stop_job"):
        running = make_job(conn, "running", idempotency_key=secret + end, lock_key=secret, **common)
        call(conn, "save_step", job_id=running["id"], lease_no=running["lease_no"], name="a", value=Jsonb(secret))
        if end == "done":
            finish(conn, running)
        else:
            fail(conn, running, secret, retryable=False)
        if end.endswith("_job"):
            call(conn, end, job_id=running["id"])
    call(conn, "enqueue_batch", jobs=Jsonb([common]), then=common)
    call(conn, "set_schedule", name="s", cron="@yearly", **common)
    return tenant


def occurrences(conn: Connection, secret: str) -> int:
    """Count the rows of all tables that contain the secret."""
    tables = conn.execute("select tablename from pg_tables where schemaname = 'mdm'").fetchall()
    query = sql.SQL("select from mdm.{} t where strpos(t::text, %s) > 0")
    return sum(conn.execute(query.format(sql.Identifier(name)), [secret]).rowcount for (name,) in tables)


def purge(conn: Connection, tenant: UUID | None, reason: str = "contract ended") -> Row:
    return call(conn, "purge_tenant", tenant_id=tenant, reason=reason)[0]


def test_only_this_tenant_is_erased_and_the_audit_trail_stays(conn: Connection, connect: Connect) -> None:
    tenant = populate(conn, "first-secret")
    populate(conn, "second-secret")
    conn.execute("select mdm.enqueue_job('reindex', '{}', %s) from generate_series(1, 1000)", [tenant])
    stored = occurrences(conn, "second-secret")
    trail = value(conn, "select count(*) from mdm.aa_audit_log")
    counts = purge(connect(role="mdm_admin"), tenant)
    assert counts == {"jobs": 1005, "schedules": 1, "audit_rows": 9}
    assert (occurrences(conn, "first-secret"), occurrences(conn, "second-secret")) == (0, stored)
    assert value(conn, "select count(*) from mdm.aa_audit_log") == trail + 1
    assert audit(conn, str(tenant))[0]["payload"] == {"reason": "contract ended", **counts}
    assert violations(conn) == {}
    assert purge(conn, tenant) == dict.fromkeys(counts, 0)


@pytest.mark.parametrize("function", ["purge_tenant", "cancel_and_purge_tenant"])
def test_purge_waits_for_no_row_of_another_tenant(conn: Connection, connect: Connect, function: str) -> None:
    tenant, other = populate(conn, "first-secret"), populate(conn, "second-secret")
    holder = connect(autocommit=False)
    tables = """
        select table_name
        from information_schema.columns join information_schema.tables using (table_schema, table_name)
        where table_schema = 'mdm' and table_type = 'BASE TABLE' and column_name = 'tenant_id'"""
    for (name,) in conn.execute(tables).fetchall():
        holder.execute(
            sql.SQL("select from mdm.{} where tenant_id = %s for share").format(sql.Identifier(name)), [other]
        )
    call(connect(role="mdm_admin", options=NO_WAIT), function, tenant_id=tenant, reason="contract ended")
    assert occurrences(conn, "first-secret") == 0


@pytest.mark.parametrize("function", ["discard_job", "run_schedule"])
def test_what_a_concurrent_transaction_adds_is_erased_too(conn: Connection, connect: Connect, function: str) -> None:
    tenant = populate(conn, "first-secret")
    dead = value(conn, "select id from mdm.aa_job where status = 'dlq'")
    purger = connect()
    with ThreadPoolExecutor() as pool, connect(autocommit=False) as other:
        call(other, function, **({"job_id": dead} if function == "discard_job" else {"name": "s", "tenant_id": tenant}))
        purging = pool.submit(purge, purger, tenant)
        eventually(lambda: value(conn, "select pg_blocking_pids(%s)", purger.info.backend_pid))
    purging.result()
    assert (statuses(conn), occurrences(conn, "first-secret")) == ({}, 0)


def test_refusals_change_nothing(conn: Connection, connect: Connect) -> None:
    tenant = make_tenant(conn)
    make_job(conn, "running", tenant_id=tenant)
    before = snapshot(conn)
    for arguments, sqlstate in (((tenant,), "MJ004"), ((None,), "MJ005"), ((tenant, " "), "MJ005")):
        with refused(sqlstate):
            purge(conn, *arguments)
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_admin') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        [make_tenant(conn)],
    )
    with refused("MJ007", match="not bound to tenant"):
        purge(connect(role="mdm_admin"), tenant)
    assert snapshot(conn) == before


def test_a_read_only_audit_log_is_reported_with_the_grant(fresh_dsn: str, connect: Connect) -> None:
    conn = connect(dsn=fresh_dsn)
    tenant = populate(conn, "first-secret")
    conn.execute("revoke update (payload) on mdm.aa_audit_log from mdm_owner")
    assert purge(conn, make_tenant(conn))["audit_rows"] == 0, "a tenant without such rows needs no grant"
    with refused("MJ007", match="may not be changed") as raised:
        purge(conn, tenant)
    conn.execute(raised.value.diag.message_hint.partition(": ")[2])
    assert purge(conn, tenant)["jobs"] == 5
