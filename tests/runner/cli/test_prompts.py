"""A command changes only what its prompt has shown."""

from unittest.mock import patch

import pytest

from factories.jobs import age, call, claim_one, enqueue, fail, make_job, make_kind, make_tenant, status, statuses
from factories.outbox import make_dead_delivery, make_delivered, make_endpoint, states
from factories.waits import start_parent, stop_for_repair, wait
from incli import run


def answer_after(meanwhile, dsn, *arguments):
    """Run a command on a terminal, and say yes once `meanwhile` has run. Returns the question and the output."""
    asked = []

    def say_yes(question, err):
        asked.append(question)
        meanwhile()
        return True

    with patch("jobrunner.cli.actions._is_interactive", lambda: True), patch("typer.confirm", say_yes):
        _, out, err = run(dsn, *arguments)
    assert asked, err
    return "\n".join([*asked, out, err])


@pytest.mark.parametrize(("verb", "left"), [("discard", {"pending": 1}), ("replay", {"pending": 2})])
def test_dead_jobs_by_filter(conn, dsn, verb, left):
    replayed, _ = make_job(conn, "dlq"), make_job(conn, "dlq")

    def meanwhile():
        make_job(conn, "dlq")
        call(conn, "replay_job", job_id=replayed["id"])

    assert "meanwhile: 1 replayed." in answer_after(meanwhile, dsn, "dlq", verb, "--all")
    assert statuses(conn) == left | {"dlq": 1}


def test_replayed_job_is_not_discarded_by_id(conn, dsn):
    job_id = make_job(conn, "dlq")["id"]
    said = answer_after(lambda: call(conn, "replay_job", job_id=job_id), dsn, "dlq", "discard", str(job_id))
    assert f"job {job_id} was replayed meanwhile" in said
    assert status(conn, job_id) == "pending"


@pytest.mark.parametrize("by_id", [True, False])
def test_cancel_covers_a_started_job_but_no_dead_or_new_one(conn, dsn, by_id):
    job_ids = [make_job(conn, "running")["id"], enqueue(conn), enqueue(conn)]

    def meanwhile():
        claim_one(conn)
        fail(conn, claim_one(conn), retryable=False)
        job_ids.append(enqueue(conn))

    arguments = ["cancel", *map(str, job_ids)] if by_id else ["jobs", "cancel", "--all"]
    said = answer_after(meanwhile, dsn, *arguments)
    assert "warning: 1 job is running" in said
    assert "warning: 2 jobs were running" in said
    assert [status(conn, job_id) for job_id in job_ids] == ["failed", "failed", "dlq", "pending"]


def test_cancel_asks_again_for_a_reaction_that_it_has_not_named(conn, dsn):
    def meanwhile():
        if status(conn, child["id"]) == "running":
            stop_for_repair(conn, claimed=child)

    parent = start_parent(conn)
    wait(conn, parent, {"job_kind": make_kind(conn, "order", on_death=make_kind(conn, "refund"))})
    child = claim_one(conn, "order")
    said = answer_after(meanwhile, dsn, "cancel", str(parent["id"]))
    assert said.count("cancel 1 job and 1 child?") == 2
    assert said.count(f"warning: job {child['id']}: on_death (refund) will run") == 1
    assert statuses(conn) == {"failed": 2, "pending": 1}


def test_retry_leaves_a_job_that_has_failed_since(conn, dsn):
    shown, later = make_job(conn, "running"), make_job(conn, "running")
    fail(conn, shown, retry_after="1 hour")
    answer_after(lambda: fail(conn, later, retry_after="1 hour"), dsn, "jobs", "retry", "--all")
    assert [job["id"] for job in call(conn, "claim_job", worker_id="w", kinds=["reindex"], limit=2)] == [shown["id"]]


def test_runner_that_has_reported_again_is_not_recovered(conn, dsn):
    def report():
        call(conn, "announce_runner", runner_id="web/7/a", kinds=["reindex"])

    report()
    enqueue(conn)
    age(conn, claim_one(conn, worker_id="web/7/a")["id"])
    conn.execute("update mdm.aa_job_runner set expires_at = now()")
    assert "runner web/7 has reported again" in answer_after(report, dsn, "recover", "--all")
    assert statuses(conn) == {"running": 1}


@pytest.mark.parametrize("arguments", [["replay"], ["resend", "--since=1h"]])
def test_delivery_that_has_died_since_is_not_sent(conn, dsn, arguments):
    endpoint_id = make_endpoint(conn, make_tenant(conn), "https://acme.example/hooks")
    make_delivered(conn, endpoint_id, 1)
    make_dead_delivery(conn, endpoint_id)
    said = answer_after(lambda: make_dead_delivery(conn, endpoint_id), dsn, "webhooks", *arguments, str(endpoint_id))
    assert "to https://acme.example/..." in said
    assert states(conn) == ["delivered" if arguments == ["replay"] else "pending", "pending", "dlq"]


def test_burst_alone_creates_no_rate(conn, dsn):
    make_tenant(conn, "acme")
    assert "pass --max-rate too" in run(dsn, "limit", make_kind(conn, "sms"), "--tenant=acme", "--burst=5")[2]
    assert call(conn, "tenant_limits") == []
