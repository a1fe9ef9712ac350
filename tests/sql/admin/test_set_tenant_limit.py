"""set_tenant_limit: what one tenant may have of a kind."""

from collections.abc import Callable
from typing import Any
from uuid import uuid4

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    Connection,
    audit,
    call,
    claim,
    enqueue,
    finish,
    ids,
    make_kind,
    make_tenant,
    refused,
    snapshot,
    value,
    violations,
)


def limit(conn: Connection, tenant_id: Any, job_kind: str = KIND, **settings: Any) -> None:
    call(conn, "set_tenant_limit", tenant_id=tenant_id, job_kind=job_kind, settings=Jsonb(settings))


def test_set_tenant_limit_of_0_pauses_a_kind_for_one_tenant(conn: Connection) -> None:
    flooding, calm = make_tenant(conn), make_tenant(conn)
    limit(conn, flooding, max_running=0)
    waiting = [enqueue(conn, tenant_id=flooding) for _ in range(20)]
    wanted = enqueue(conn, tenant_id=calm)
    other = enqueue(conn, "index_sync", tenant_id=flooding)
    assert ids(claim(conn)) == [wanted]
    assert ids(claim(conn, KIND, "index_sync", limit=50)) == [other]
    assert violations(conn) == {}
    limit(conn, flooding, max_running=None)
    assert ids(claim(conn, limit=50)) == waiting


def test_set_tenant_limit_goes_before_the_limit_of_the_kind(conn: Connection) -> None:
    make_kind(conn, KIND, max_running_per_tenant=2)
    more, fewer, usual = (make_tenant(conn) for _ in range(3))
    limit(conn, more, max_running=3)
    limit(conn, fewer, max_running=1)
    for tenant in (more, fewer, usual):
        for _ in range(5):
            enqueue(conn, tenant_id=tenant)
    claimed = claim(conn, limit=100)
    assert [row["tenant_id"] for row in claimed] == [more] * 3 + [fewer] + [usual] * 2
    finish(conn, claimed[3])
    assert [row["tenant_id"] for row in claim(conn, limit=100)] == [fewer]


def rate(conn: Connection, tenant_id: Any) -> Any:
    return value(conn, "select metadata from mdm.aa_tenant where id = %s", tenant_id)


def test_set_tenant_limit_writes_rates_where_the_runner_reads_them(conn: Connection) -> None:
    tenant_id = make_tenant(conn, metadata={"plan": "gold", "rate_limit": {"other": {"rps": 1, "burst": None}}})
    limit(conn, tenant_id, rps=0.5)
    limit(conn, tenant_id, burst=3)
    [found] = call(conn, "rate_limits", kinds=[KIND])
    assert (found["rps"], found["burst"], found["problem"]) == (0.5, 3, None)
    limit(conn, tenant_id, max_running=4)
    assert rate(conn, tenant_id)["rate_limit"][KIND] == {"rps": 0.5, "burst": 3}
    limit(conn, tenant_id, rps=None)
    assert rate(conn, tenant_id) == {"plan": "gold", "rate_limit": {"other": {"rps": 1, "burst": None}}}


def test_set_tenant_limit_is_audited(conn: Connection) -> None:
    tenant_id = make_tenant(conn)
    limit(conn, tenant_id, max_running=2, rps=None)
    entry = audit(conn, KIND)[-1]
    assert (entry["action"], entry["tenant_id"]) == ("job_kind_changed", tenant_id)
    assert entry["payload"] == {"max_running": 2, "rps": "null"}


@pytest.mark.parametrize(
    "settings",
    [
        {"max_running": -1}, {"max_running": 1.5}, {"max_running": "2"}, {"rps": -1}, {"rps": 10**7}, {"burst": 0},
        {"burst": 1.5}, {"pause": True}, [], 7, None,
    ],
)  # fmt: skip
def test_set_tenant_limit_refuses_invalid_settings(conn: Connection, settings: Any) -> None:
    tenant_id = make_tenant(conn)
    before = snapshot(conn)
    with refused("MJ005"):
        call(conn, "set_tenant_limit", tenant_id=tenant_id, job_kind=KIND, settings=Jsonb(settings))
    assert snapshot(conn) == before


def test_set_tenant_limit_of_an_unknown_kind_or_tenant(conn: Connection) -> None:
    tenant_id = make_tenant(conn)
    for settings in ({"max_running": 1}, {"rps": 1}):
        with refused("MJ003"):
            limit(conn, tenant_id, "nope", **settings)
        with refused("MJ005", match="no tenant"):
            limit(conn, uuid4(), **settings)
    assert rate(conn, tenant_id) == {}


def test_set_tenant_limit_by_a_login_that_is_bound_to_the_tenant(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    """A limit protects the others: who is limited does not lift it."""
    mine = make_tenant(conn)
    conn.execute(
        "with p as (insert into mdm.aa_principal (id, name, kind, role_name)"
        " values (gen_random_uuid(), 'bound', 'user', 'test_mdm_admin') returning id)"
        " insert into mdm.aa_principal_tenant (principal_id, tenant_id) select id, %s from p",
        (mine,),
    )
    with refused("MJ007", match="may not change a job kind"):
        limit(connect(role="mdm_admin"), mine, max_running=1)


def postpone(conn: Connection, tenant_id: Any, function: str = "release_unstarted_jobs", **options: Any) -> int:
    job_id = enqueue(conn, tenant_id=tenant_id, **options)
    [row] = claim(conn)
    conn.execute(
        f"select mdm.{function}(array[%s::bigint], array[%s::bigint], '{{10 min}}')", (job_id, row["lease_no"])
    )
    return job_id


def test_job_under_a_rate_of_0_is_promised_no_time(conn: Connection) -> None:
    tenant_id = make_tenant(conn)
    job_id = postpone(conn, tenant_id)
    for rps, is_held in ((1, False), (0, True)):
        limit(conn, tenant_id, rps=rps)
        [reason] = [each for each in call(conn, "explain_job", job_id=job_id) if each["reason"] == "not due"]
        assert (reason["until"] is None) == is_held
        assert ("its tenant's rate limit is 0" in reason["detail"]) == is_held


@pytest.mark.parametrize("rps", [None, 5])
def test_raising_a_rate_wakes_only_the_jobs_that_it_has_postponed(conn: Connection, rps: Any) -> None:
    ours, other = make_tenant(conn), make_tenant(conn)
    limit(conn, ours, rps=1)
    soon = value(conn, "select now() + interval '5 minutes'")
    postponed = postpone(conn, ours)
    postpone(conn, other)
    postpone(conn, ours, "release_jobs")  # as by its handler
    enqueue(conn, tenant_id=ours, available_at=soon)
    postpone(conn, ours, idempotency_key="moved")
    enqueue(conn, tenant_id=ours, idempotency_key="moved", on_conflict="update", available_at=soon)
    details = [each["detail"] for each in call(conn, "explain_job", job_id=postponed)]
    assert "postponed by a runner, for its tenant's rate limit or a --cap" in details
    limit(conn, ours, rps=0.5)
    assert claim(conn, limit=9) == []
    limit(conn, ours, rps=rps)
    assert ids(claim(conn, limit=9)) == [postponed]
    assert violations(conn) == {}


def test_rates_of_different_tenants_do_not_wait_for_each_other(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    """Two requests that change several kinds each could otherwise deadlock."""
    ours, other = make_tenant(conn), make_tenant(conn)
    first, second = connect(), connect(options="-c lock_timeout=5s")
    with first.transaction():
        limit(first, ours, rps=1)
        limit(second, other, rps=2)
    rates = {each["tenant_id"]: each["rps"] for each in call(conn, "rate_limits", kinds=[KIND])}
    assert rates == {ours: 1, other: 2}
