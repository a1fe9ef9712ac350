"""The keys under which a signal is accepted, and who waits for it."""

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import call, claim_one, make_tenant, refused, rows, value
from factories.waits import brief, continue_job, resume, send, start_parent, wait

OWN = {"signal": "decision", "own": True}


def waiters(conn, key, **options):
    return value(conn, "select mdm.find_signal_waiters(%s, %s)", key, Jsonb(options))


@pytest.mark.parametrize("address", ["none", "tenant", "first", "latest"])
def test_printed_key_reaches_its_job(conn, connect, address):
    tenant_id = make_tenant(conn)
    first = start_parent(conn, tenant_id=tenant_id)
    latest_id = continue_job(conn, first)
    wait(conn, claim_one(conn, "parent"), OWN)
    options = {
        "none": {},
        "tenant": {"tenant_id": str(tenant_id)},
        "first": {"job_id": first["id"]},
        "latest": {"job_id": latest_id},
    }[address]
    producer, key = connect(role="mdm_producer"), f"job/{first['id']}/decision"
    assert waiters(producer, key, **options) == [latest_id]
    assert value(producer, "select mdm.put_signal(%s, '7', %s)", key, Jsonb(options))
    assert brief(resume(conn)[1]) == [7]
    assert waiters(producer, key, **options) == []


def test_key_that_only_looks_like_that_of_a_job_keeps_its_tenant(conn):
    key = f"job/{start_parent(conn, tenant_id=make_tenant(conn))['id']}/approved"
    send(conn, key)
    assert rows(conn, "select key, tenant_id from mdm.aa_job_signal") == [{"key": key, "tenant_id": None}]


def test_bound_login_neither_sees_nor_reaches_the_wait_of_another_tenant(conn, connect):
    other = make_tenant(conn)
    parent, admin = start_parent(conn, tenant_id=other), connect(role="mdm_admin")
    wait(conn, parent, OWN)
    bind(conn, admin.info.user, make_tenant(conn))
    key = f"job/{parent['id']}/decision"
    assert waiters(admin, key) == waiters(admin, key, tenant_id=str(other)) == []
    assert waiters(admin, "decision", job_id=parent["id"]) is None
    assert rows(admin, "select from mdm.v_job_wait") == []
    with refused("MJ007"):
        send(admin, key)


@pytest.mark.parametrize("number", ["1e130000", "1e-16000"])
def test_value_that_would_print_as_gigabytes_is_refused(conn, number):
    with refused("MJ005", match="larger than 64 KiB"):
        conn.execute("select mdm.send_signal('k', %s::jsonb)", [f"[{','.join([number] * 20_000)}]"])
    assert value(conn, "select mdm.send_signal('k', %s::jsonb)", "[1e2000]")


def test_filter_for_signals_takes_only_true(conn):
    with refused("MJ005", match="needs_signal must be true"):
        call(conn, "list_jobs", filter={"needs_signal": False})
