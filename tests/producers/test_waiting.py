"""`jobs.status` and `jobrunner jobs show` can wait for the end of a job."""

import asyncio
import json

import pytest

from drivers import ASYNC, SYNC
from factories.jobs import call, claim_one, enqueue, finish, make_job
from incli import run
from jobrunner import Jobs
from jobrunner.api.polling import Pauses

jobs = Jobs()


@pytest.fixture
def job_id(conn, monkeypatch):
    """A running job, which ends after the second poll."""
    enqueue(conn)
    running = claim_one(conn)
    polls = []
    next_pause = Pauses.next

    def finish_and_pause(pauses):
        polls.append(pauses)
        if len(polls) == 2:
            finish(conn, running)
        return next_pause(pauses)

    monkeypatch.setattr(Pauses, "next", finish_and_pause)
    return running["id"]


@pytest.mark.parametrize("opened", SYNC, ids=lambda opened: opened.__name__)
def test_status_waits_for_the_end(dsn, job_id, opened):
    with opened(dsn) as transaction:
        assert jobs.status(transaction, job_id, wait="90s").status == "done"


@pytest.mark.parametrize("opened", ASYNC, ids=lambda opened: opened.__name__)
def test_status_can_be_awaited(dsn, job_id, opened):
    async def view():
        async with opened(dsn) as transaction:
            return await jobs.status(transaction, job_id, wait=90)

    assert asyncio.run(view()).status == "done"


def test_status_returns_when_the_time_is_over_or_nothing_can_change(conn, connect):
    producer = connect(role="mdm_producer")
    assert jobs.status(producer, make_job(conn, "dlq")["id"], wait="1h").status == "dlq"
    assert jobs.status(producer, enqueue(conn), wait="50ms").status == "pending"
    assert jobs.status(producer, -1, wait="1h") is None
    with pytest.raises(ValueError, match="wait='soon' is not a duration"):
        jobs.status(producer, 1, wait="soon")


@pytest.mark.parametrize("change", ["enqueue", "savepoint", "update"])
def test_waiting_for_an_uncommitted_job_raises(conn, connect, change):
    producer = connect(role="mdm_producer", autocommit=False)
    enqueue(producer)
    committed = enqueue(conn, idempotency_key="k")
    assert not jobs.status(producer, committed, wait="1ms").finished
    if change == "savepoint":
        with producer.transaction():
            own = enqueue(producer)
    else:
        own = enqueue(producer, idempotency_key="k" if change == "update" else None, on_conflict="update")
    with pytest.raises(RuntimeError, match="commit before you wait"):
        jobs.status(producer, own, wait="1h")
    producer.commit()
    assert not jobs.status(producer, own, wait="1ms").finished


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_waiting_in_one_snapshot_raises(connect, job_id, level):
    producer = connect(role="mdm_producer")
    producer.execute(f"set default_transaction_isolation = '{level}'")
    with producer.transaction(), pytest.raises(RuntimeError, match="would never see job"):
        jobs.status(producer, job_id, wait="1h")
    assert jobs.status(producer, job_id, wait="90s").status == "done"


def test_command_waits_for_the_end(dsn, job_id):
    code, out, _ = run(dsn, "jobs", "show", str(job_id), "--wait", "90s", "--json")
    assert (code, json.loads(out)["status"]) == (0, "done")


def test_command_fails_unless_the_job_is_done(conn, dsn):
    job_id = enqueue(conn)
    code, _, log = run(dsn, "jobs", "show", str(job_id), "--wait", "50ms")
    assert (code, log) == (1, f"jobrunner: job {job_id} has not ended within 0.05 s\n")
    call(conn, "cancel_job", job_id=job_id)
    code, _, log = run(dsn, "jobs", "show", str(job_id), "--wait", "1h")
    assert (code, log) == (1, f"jobrunner: job {job_id} was cancelled\n")
