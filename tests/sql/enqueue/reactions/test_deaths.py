"""on_death: however a job dies, the same transaction enqueues one job of the kind that the setting names."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    age,
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    fail,
    finish,
    job,
    make_kind,
    recover,
    refused,
    rows,
    status,
    statuses,
    violations,
)
from factories.limits import die, fail_many
from installed import bind_to_tenant

KIND, REACTION = "mail", "mail_failed"


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, KIND, max_attempts=1, on_death=REACTION, expires_after="1h")
    make_kind(conn, REACTION)


def reactions(conn):
    return rows(conn, "select * from mdm.aa_job where job_kind = %s order by id", REACTION)


def described(conn):
    return [each["payload"]["dead"] for each in reactions(conn)]


DEATHS = {
    "fail_job": ("error", fail),
    "fail_jobs": ("error", fail_many),
    "permanent error": ("error", die),
    "timeout": ("timeout", lambda conn, claimed: fail(conn, claimed, "HandlerTimeout: ran longer than 1 s")),
    "stale": ("crash", lambda conn, claimed: (age(conn, claimed["id"]), recover(conn))),
    "recover_runner": ("crash", lambda conn, claimed: call(conn, "recover_runner", worker_id="w1")),
    "recover_crash": ("crash", lambda conn, claimed: call(conn, "recover_crash", worker_id="w1")),
    "expiry in a claim": ("expired", lambda conn, claimed: claim(conn, KIND)),
    "expiry in maintenance": ("expired", lambda conn, claimed: call(conn, "expire_jobs")),
}


def kill(conn, how, **parameters):
    """Enqueue a job, and let it die in this way."""
    cause, end = DEATHS[how]
    job_id = enqueue(conn, KIND, available_at="2020-01-01Z" if cause == "expired" else None, **parameters)
    end(conn, None if cause == "expired" else claim_one(conn, KIND))
    return job_id


@pytest.mark.parametrize("how", DEATHS)
def test_every_death_has_one_reaction(conn, tenant, how):
    job_id = kill(conn, how, payload={"to": "ada"}, tenant_id=tenant, lock_key="k")
    call(conn, "cleanup_step")
    [reaction] = reactions(conn)
    assert (reaction["status"], reaction["tenant_id"], reaction["lock_key"]) == ("pending", tenant, None)
    error = job(conn, job_id)["last_error"]
    assert reaction["payload"] == {
        "dead": {"id": job_id, "job_kind": KIND, "payload": {"to": "ada"}, "error": error, "cause": DEATHS[how][0]}
    }
    assert violations(conn) == {}


@pytest.mark.parametrize("how", DEATHS)
def test_bound_login_enqueues_the_reaction(conn, connect, tenant, how):
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    cause, end = DEATHS[how]
    worker = connect("mdm_worker")
    job_id = enqueue(conn, KIND, tenant_id=tenant, available_at="2020-01-01Z" if cause == "expired" else None)
    claimed = None if cause == "expired" else claim_one(worker, KIND)
    if how == "stale":
        age(conn, job_id)
        recover(worker)
    else:
        end(worker, claimed)
    assert [each["id"] for each in described(conn)] == [job_id]


def test_retry_success_and_cancellation_have_none(conn):
    retried = enqueue(conn, KIND, max_attempts=2)
    fail(conn, claim_one(conn, KIND))
    call(conn, "stop_job", job_id=retried)
    enqueue(conn, KIND)
    finish(conn, claim_one(conn, KIND))
    assert reactions(conn) == []


def test_reaction_is_rolled_back_with_the_death(conn):
    job_id = enqueue(conn, KIND)
    claimed = claim_one(conn, KIND)
    with conn.transaction(force_rollback=True):
        die(conn, claimed)
        assert len(reactions(conn)) == 1
    assert (status(conn, job_id), reactions(conn)) == ("running", [])


def test_replayed_job_that_dies_again_reacts_again(conn):
    job_id = kill(conn, "expiry in a claim")
    call(conn, "replay_job", job_id=job_id)
    die(conn, claim_one(conn, KIND))
    assert [(each["id"], each["cause"]) for each in described(conn)] == [(job_id, "expired"), (job_id, "error")]


def test_claim_that_expires_a_job_takes_its_reaction(conn):
    enqueue(conn, KIND, available_at="2020-01-01Z")
    assert claim_one(conn, KIND, REACTION)["job_kind"] == REACTION


@pytest.mark.parametrize("next_kind", [KIND, REACTION])
def test_death_of_a_reaction_ends_the_chain(conn, next_kind):
    make_kind(conn, REACTION, on_death=next_kind)
    kill(conn, "fail_job")
    die(conn, claim_one(conn, REACTION))
    assert statuses(conn) == {"dlq": 2}


def waiting_reactions(conn):
    return [row for row in call(conn, "job_incidents") if row["name"] == "refused_reactions"]


@pytest.mark.parametrize("how", ["fail_job", "timeout", "stale", "expiry in a claim"])
@pytest.mark.parametrize("problem", ["disabled", "unknown", "needs a tenant"])
def test_refused_reaction_waits_with_a_warning_and_the_death_is_recorded(conn, how, problem):
    make_kind(conn, REACTION, enabled=problem != "disabled", tenant_required=True)
    if problem == "unknown":
        make_kind(conn, KIND, on_death="misspelled")
    job_id = kill(conn, how)
    assert call(conn, "expire_jobs", limit=1) == [{"jobs": 0, "has_more": False}]
    assert (status(conn, job_id), reactions(conn)) == ("failed" if "expiry" in how else "dlq", [])
    [warning] = waiting_reactions(conn)
    assert (warning["job_kind"], warning["amount"], warning["job_id"]) == (KIND, 1, job_id)
    assert problem in warning["value"]
    assert "p_jobs" not in warning["value"]
    assert violations(conn) == {}

    make_kind(conn, REACTION, enabled=True, tenant_required=False)
    make_kind(conn, KIND, on_death=REACTION)
    for _ in range(2):
        call(conn, "cleanup_step")
    assert [(each["id"], each["cause"]) for each in described(conn)] == [(job_id, DEATHS[how][0])]
    assert waiting_reactions(conn) == []


@pytest.mark.parametrize("remedy", ["replay_job", "discard_job", "no on_death"])
def test_refused_reaction_is_dropped_when_it_is_obsolete(conn, remedy):
    make_kind(conn, REACTION, enabled=False)
    job_id = kill(conn, "fail_job")
    if remedy == "no on_death":
        make_kind(conn, KIND, on_death=None)
    else:
        call(conn, remedy, job_id=job_id)
    make_kind(conn, REACTION, enabled=True)
    call(conn, "expire_jobs")
    assert reactions(conn) == rows(conn, "select from mdm.aa_job_refused_reaction") == []


def test_refused_reactions_are_retried_in_portions_and_by_tenant(conn, connect, tenant):
    make_kind(conn, REACTION, enabled=False)
    foreign = kill(conn, "fail_job")
    own = [kill(conn, "fail_job", tenant_id=tenant) for _ in range(3)]
    make_kind(conn, REACTION, enabled=True)
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    bind_to_tenant(conn, "test_mdm_admin", tenant)
    assert [warning["amount"] for warning in waiting_reactions(connect("mdm_admin"))] == [3]
    worker = connect("mdm_worker")
    assert [call(worker, "expire_jobs", limit=2)[0]["has_more"] for _ in range(2)] == [True, False]
    assert [each["id"] for each in described(conn)] == own
    call(conn, "expire_jobs")
    assert [each["id"] for each in described(conn)] == [*own, foreign]


def test_refused_reaction_does_not_take_the_others_along(conn, tenant):
    make_kind(conn, REACTION, tenant_required=True)
    enqueue_many(conn, KIND, 2)
    with_tenant = enqueue(conn, KIND, tenant_id=tenant)
    batch = claim(conn, KIND, limit=3)
    job_ids, lease_nos = ([each[name] for each in batch] for name in ("id", "lease_no"))
    call(conn, "fail_jobs", job_ids=job_ids, lease_nos=lease_nos, errors=["broken"] * 3)
    assert [each["id"] for each in described(conn)] == [with_tenant]


def test_redacted_values_stay_redacted(conn):
    make_kind(conn, KIND, redact=["token"])
    enqueue(conn, KIND, {"to": "ada", "auth": {"token": "s3cret"}}, context={"token": "hunter2"})
    fail(conn, claim_one(conn, KIND), "refused s3cret")
    [dead] = described(conn)
    assert (dead["payload"], dead["error"]) == ({"to": "ada", "auth": {"token": "[redacted]"}}, "refused [redacted]")
    assert "hunter2" not in str(reactions(conn))


def test_huge_payload_keeps_its_small_values(conn):
    kill(conn, "fail_job", payload={"to": "ada", "body": "x" * (2**24 - 100), "tags": ["a"]})
    assert [each["payload"] for each in described(conn)] == [{"to": "ada", "tags": ["a"]}]


@pytest.mark.parametrize("context", [Jsonb("text"), Jsonb([1]), Jsonb(None)])
def test_any_context_will_do(conn, context):
    kill(conn, "fail_job", context=context)
    assert len(reactions(conn)) == 1


@pytest.mark.parametrize("bad", ["", "two words", 5, "x" * 201])
def test_setting_must_be_the_name_of_a_kind(conn, bad):
    with refused("MJ005", match="on_death"):
        make_kind(conn, KIND, on_death=bad)
