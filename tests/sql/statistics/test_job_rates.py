"""How a backlog that waits for its rate looks to an operator."""

import pytest

from factories.jobs import KIND, call, claim, claim_one, enqueue, enqueue_many, finish, make_kind, make_tenant, rows
from factories.limits import parked, pass_time


def reasons(conn, job_id):
    return {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=job_id)}


def warnings(conn):
    return [
        row["item"] for row in rows(conn, "select * from mdm.v_job_health where subject = %s", KIND) if row["warning"]
    ]


def drain_seconds(conn):
    return next(row["drain_seconds"] for row in call(conn, "job_backlog") if row["job_kind"] == KIND)


@pytest.mark.parametrize(
    ("setting", "sentence"),
    [("max_rate", "max_rate of its kind is 1/h"), ("max_rate_per_tenant", "the rate of its tenant and kind is 1/h")],
)
def test_explain_job_names_the_rate_that_a_due_job_waits_for(conn, setting, sentence):
    make_kind(conn, KIND, **{setting: "1/h"})
    _, waiting, later = enqueue(conn), enqueue(conn), enqueue(conn, available_at="2100-01-01Z")
    assert "rate limited" not in reasons(conn, waiting)
    claim_one(conn, limit=10)
    assert reasons(conn, waiting)["rate limited"].startswith(f"{sentence}, so the next job can start at 2")
    assert "rate limited" not in reasons(conn, later)
    limited = {"job_kind": KIND, "kind_limited": setting == "max_rate", "tenants_limited": setting != "max_rate"}
    assert call(conn, "job_rates") == [limited]


def test_explain_job_names_the_own_rate_of_a_tenant(conn):
    make_kind(conn, KIND, max_rate_per_tenant="9/s")
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 0, "burst": 1}}})
    assert reasons(conn, enqueue(conn, tenant_id=tenant))["rate limited"] == "the rate of its tenant and kind is 0/s"


def test_old_backlog_is_a_warning_only_if_its_rate_is_not_used(conn):
    make_kind(conn, KIND, max_rate="1/h")
    enqueue_many(conn, KIND, 3)
    finish(conn, claim_one(conn))
    conn.execute(
        "update mdm.aa_job set created_at = created_at - interval '2 h', available_at = available_at - interval '2 h',"
        " claimed_at = claimed_at - interval '30 min', completed_at = completed_at - interval '30 min'"
    )
    gauge = "select value from mdm.job_metrics() where metric = 'mdm_jobs_at_max_rate' and job_kind = 'reindex'"
    assert (warnings(conn), rows(conn, gauge)) == ([], [{"value": 1}])
    pass_time(conn, 4000)
    assert (warnings(conn), rows(conn, gauge)) == (["oldest due"], [{"value": 0}])


def test_old_job_that_has_just_got_its_tenants_token_is_no_warning(conn):
    make_kind(conn, KIND, max_rate_per_tenant="1/h")
    for _ in range(2):
        enqueue(conn, available_at="2020-01-01Z")
    claim_one(conn, limit=10)
    pass_time(conn, 4000)
    call(conn, "cleanup_step")
    assert parked(conn) == []
    assert warnings(conn) == []


def test_time_to_drain_follows_the_rate_of_the_kind(conn):
    make_kind(conn, KIND, max_rate="1/h")
    enqueue_many(conn, KIND, 6)
    assert drain_seconds(conn) is None
    finish(conn, claim_one(conn))
    assert drain_seconds(conn) == pytest.approx(5 * 3600)


def test_time_to_drain_follows_the_slowest_tenant(conn):
    make_kind(conn, KIND, max_rate_per_tenant="1/h")
    for jobs in (3, 5):
        tenant = make_tenant(conn)
        for _ in range(jobs):
            enqueue(conn, tenant_id=tenant)
    for claimed in claim(conn, limit=100):
        finish(conn, claimed)
    assert drain_seconds(conn) == pytest.approx(4 * 3600)
