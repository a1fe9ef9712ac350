"""How cool-downs start, end and are shown. tests/sql/limits has their effect on claims."""

from datetime import timedelta
from uuid import UUID

import pytest

from factories.dashboard import bind
from factories.jobs import (
    audit,
    call,
    claim_one,
    cool_down,
    enqueue,
    job,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
    violations,
)

HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def kinds(conn):
    for name in ("sync", "push"):
        make_kind(conn, name)


def running(conn, kind="sync", **parameters):
    enqueue(conn, kind, **parameters)
    return claim_one(conn, kind)


def shown(conn):
    return rows(conn, "select * from mdm.v_job_cool_down order by limit_name, per_tenant, tenant_name")


def scopes(conn):
    return [(row["limit_name"], row["per_tenant"], row["tenant_name"]) for row in shown(conn)]


def end(conn, name, **parameters):
    return call(conn, "end_cool_down", name=name, **parameters)[0]["end_cool_down"]


def share(conn):
    conn.execute("insert into mdm.aa_job_shared_limit (name) values ('shop')")
    conn.execute("update mdm.aa_job_kind set shared_limit = 'shop' where job_kind in ('sync', 'push')")


def cooling(conn, *jobs):
    return {row["find_cooling_jobs"] for row in call(conn, "find_cooling_jobs", job_ids=[each["id"] for each in jobs])}


def test_worker_releases_its_job_at_no_attempt_and_starts_a_cool_down(conn, connect):
    claimed = running(conn)
    answer = cool_down(connect(role="mdm_worker"), claimed, delay=HOUR, reason="429 from the shop")
    after = job(conn, claimed["id"])
    assert (after["status"], after["attempts"]) == ("pending", 0)
    assert after["last_error"] == "released: 429 from the shop"
    assert (answer["limit_name"], answer["per_tenant"]) == ("sync", False)
    assert 3500 < answer["ends_in"] <= 3600
    [row] = shown(connect(role="mdm_monitor"))
    assert (row["job_kinds"], row["reason"], row["job_id"]) == (["sync"], "429 from the shop", claimed["id"])
    assert violations(conn) == {}


@pytest.mark.parametrize(
    ("delay", "seconds"), [(None, 60), (0, 1), (-5, 1), (0.25, 0.25), (7200, 7200), (86400 * 400, 86400)]
)
def test_length_has_a_default_and_bounds(conn, delay, seconds):
    cool_down(conn, running(conn), delay=None if delay is None else timedelta(seconds=delay))
    assert value(conn, "select ends_at - started_at from mdm.aa_job_cool_down") == timedelta(seconds=seconds)


def test_cool_down_is_extended_but_never_shortened(conn):
    first, second, third = (running(conn) for _ in range(3))
    cool_down(conn, first, delay=HOUR, reason="first")
    [before] = shown(conn)
    assert cool_down(conn, second, delay=HOUR / 2, reason="shorter")["ends_in"] > 3000
    assert shown(conn) == [before]
    cool_down(conn, third, delay=2 * HOUR, reason="longer")
    [after] = rows(conn, "select * from mdm.aa_job_cool_down")
    assert (after["started_at"], after["reason"]) == (before["started_at"], "longer")
    assert after["ends_at"] > before["ends_at"] + HOUR


def test_pause_outlasts_a_cool_down_and_its_end(conn):
    claimed = running(conn)
    call(conn, "pause_kind", job_kind="sync", reason="an operator's")
    cool_down(conn, claimed)
    assert end(conn, "sync") == 1
    paused = rows(conn, "select paused_until::text, paused_reason from mdm.aa_job_kind where job_kind = 'sync'")
    assert paused == [{"paused_until": "infinity", "paused_reason": "an operator's"}]


def test_repeated_call_and_lost_lease_change_nothing(conn):
    claimed = running(conn)
    with refused("MJ001"):
        cool_down(conn, {**claimed, "lease_no": -1})
    assert shown(conn) == []
    cool_down(conn, claimed)
    before = shown(conn)
    with refused("MJ001", detail="already ended by this lease"):
        cool_down(conn, claimed, delay=HOUR)
    assert shown(conn) == before


def test_reason_is_redacted(conn):
    make_kind(conn, "sync", redact=["token"])
    cool_down(conn, running(conn, payload={"token": "s3cret"}), reason="429 for s3cret")
    assert shown(conn)[0]["reason"] == "429 for [redacted]"


def test_member_cools_down_its_shared_limit(conn):
    share(conn)
    first, other, unrelated = running(conn), running(conn, "push"), running(conn, "reindex")
    cool_down(conn, first)
    assert [(row["limit_name"], row["job_kinds"]) for row in shown(conn)] == [("shop", ["push", "sync"])]
    assert cooling(conn, other, unrelated) == {other["id"]}
    assert end(conn, "push") == 1
    assert cooling(conn, other) == set()


def test_jobs_without_a_tenant_count_as_one_tenant(conn):
    first, second, of_tenant = running(conn), running(conn), running(conn, tenant_id=make_tenant(conn))
    cool_down(conn, first, per_tenant=True)
    assert cooling(conn, second, of_tenant) == {second["id"]}


def test_bound_login_cools_down_only_the_tenant_of_its_job(conn, connect):
    ours, theirs = make_tenant(conn, "ours"), make_tenant(conn, "theirs")
    bind(conn, "test_mdm_worker", ours)
    own, foreign = running(conn, tenant_id=ours), running(conn, tenant_id=theirs)
    worker = connect(role="mdm_worker")
    with refused("MJ001"):
        cool_down(worker, foreign)
    assert cool_down(worker, own)["per_tenant"] is True
    assert scopes(conn) == [("sync", True, "ours")]


@pytest.fixture
def tenants(conn):
    """Starts a cool-down for each of two tenants, for the jobs without one, and for all."""
    tenants = {name: make_tenant(conn, name) for name in ("a", "b")}
    jobs = [running(conn, tenant_id=tenant) for tenant in (*tenants.values(), None)]
    for_all = running(conn, tenant_id=tenants["b"])
    for claimed in jobs:
        cool_down(conn, claimed, per_tenant=True, reason="own")
    cool_down(conn, for_all, reason="b's secret")
    return tenants


def test_operator_ends_one_cool_down_or_all(conn, connect, tenants):
    admin = connect(role="mdm_admin")
    assert end(admin, "sync", tenant_id=tenants["a"]) == 1
    assert scopes(conn) == [("sync", False, None), ("sync", True, "b"), ("sync", True, None)]
    assert end(admin, "sync", per_tenant=False) == 1
    assert scopes(conn) == [("sync", True, "b"), ("sync", True, None)]
    assert end(admin, "sync", tenant_id=UUID(int=0)) == 1
    assert scopes(conn) == [("sync", True, "b")]
    assert end(admin, "sync") == 1
    assert end(admin, "sync") == 0
    ends = [row["tenant_id"] for row in audit(conn, "sync") if row["payload"].get("cool_down") == "ended"]
    assert ends == [tenants["a"], None, None, tenants["b"]]


def test_bound_operator_sees_and_ends_only_what_is_theirs(conn, connect, tenants):
    bind(conn, "test_mdm_admin", tenants["a"])
    admin = connect(role="mdm_admin")
    assert [(row["tenant_name"], row["reason"]) for row in shown(admin)] == [(None, None), ("a", "own")]
    for others in ({"tenant_id": tenants["b"]}, {"per_tenant": False}):
        with refused("MJ007"):
            end(admin, "sync", **others)
    assert end(admin, "sync") == 1
    assert scopes(conn) == [("sync", False, None), ("sync", True, "b"), ("sync", True, None)]


def test_purging_a_tenant_deletes_its_cool_down_and_its_reasons(conn, tenants):
    call(conn, "purge_tenant", tenant_id=tenants["b"], reason="asked for it")
    assert [(row["tenant_name"], row["reason"]) for row in shown(conn)] == [(None, ""), ("a", "own"), (None, "own")]


def test_purging_a_tenant_deletes_the_reason_of_a_job_that_is_already_gone(conn, tenants):
    job_id = value(conn, "select job_id from mdm.aa_job_cool_down where not per_tenant")
    call(conn, "stop_job", job_id=job_id)
    call(conn, "discard_job", job_id=job_id)
    call(conn, "purge_tenant", tenant_id=tenants["b"], reason="asked for it")
    assert [row["reason"] for row in shown(conn)] == ["", "own", "own"]


def test_bound_purge_keeps_the_reason_that_another_tenants_job_gave(conn, connect, tenants):
    conn.execute("delete from mdm.aa_job where id = (select job_id from mdm.aa_job_cool_down where not per_tenant)")
    bind(conn, "test_mdm_admin", tenants["a"])
    call(connect(role="mdm_admin"), "purge_tenant", tenant_id=tenants["a"], reason="asked for it")
    assert [row["reason"] for row in shown(conn)] == ["b's secret", "own", "own"]


def test_maintenance_forgets_a_cool_down_an_hour_after_its_end(conn):
    left = (
        "select array[(select count(*) from mdm.aa_job_cool_down), count(*)] from mdm.aa_job_kind where has_cool_downs"
    )
    cool_down(conn, running(conn))
    for minutes, expected in ((59, [1, 1]), (61, [0, 0])):
        conn.execute("update mdm.aa_job_cool_down set ends_at = now() - %s", [timedelta(minutes=minutes)])
        call(conn, "cleanup_step")
        assert value(conn, left) == expected
