"""cancel_job and get_django_task: what an application may do beyond enqueuing, and no more."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import (
    actions,
    call,
    claim_one,
    enqueue,
    finish,
    make_job,
    make_kind,
    make_tenant,
    status,
    value,
    violations,
)
from runnerkit import eventually

TASK = {"django_task": "shop.tasks.greet", "kwargs": {"name": "tea", "password": "made-up"}}


def cancel(conn, job_id):
    return value(conn, "select mdm.cancel_job(%s)", job_id)


@pytest.mark.parametrize("state", ["pending", "running", "done", "dlq", "failed"])
def test_cancel_job_cancels_only_unfinished_jobs(conn, state):
    job_id = make_job(conn, state)["id"]
    unfinished = state in ("pending", "running")
    assert cancel(conn, job_id) is unfinished
    assert (status(conn, job_id), violations(conn)) == ("failed" if unfinished else state, {})
    assert cancel(conn, 0) is False


def test_cancel_job_loses_to_a_completion_in_flight_without_an_error(conn, connect):
    claimed = make_job(conn, "running")
    worker = connect(autocommit=False)
    canceller = connect()
    pid = canceller.info.backend_pid
    finish(worker, claimed)
    with ThreadPoolExecutor() as threads:
        answer = threads.submit(cancel, canceller, claimed["id"])
        try:
            eventually(lambda: value(conn, "select pg_blocking_pids(%s)", pid))
        finally:
            worker.commit()
        assert answer.result() is False
    assert status(conn, claimed["id"]) == "done"


def test_cancel_job_can_be_granted_alone_and_respects_tenants(connect, fresh_dsn):
    admin = connect(dsn=fresh_dsn)
    producer = connect("mdm_producer", fresh_dsn)
    tenant = make_tenant(admin)
    own = enqueue(admin, tenant_id=tenant)
    foreign = enqueue(admin, make_kind(admin, "django.default"), TASK, tenant_id=make_tenant(admin))
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        cancel(producer, own)
    admin.execute("grant execute on function mdm.cancel_job to test_mdm_producer")
    bind(admin, "test_mdm_producer", tenant)
    assert (cancel(producer, own), cancel(producer, foreign)) == (True, False)
    assert actions(admin, own)[-1] == "job_stop"
    assert value(producer, "select mdm.get_django_task(%s)", foreign) is None


def test_get_django_task_reveals_no_other_payload(conn, connect):
    make_kind(conn, "django.default", redact=["password"])
    producer = connect("mdm_producer")

    def read(job_id):
        return value(producer, "select mdm.get_django_task(%s)", job_id)

    task = read(enqueue(conn, "django.default", TASK))
    assert (task["status"], task["payload"]["kwargs"]["name"]) == ("pending", "tea")
    assert "made-up" not in str(task)
    assert read(enqueue(conn, make_kind(conn, "pay"), TASK)) is None
    other = enqueue(conn, make_kind(conn, "django.own"), {"card": "hidden"}, idempotency_key="k")
    assert read(other) is None
    assert enqueue(producer, "django.own", TASK, idempotency_key="k", on_conflict="update") == other
    assert "hidden" not in str(read(other))


def test_get_django_task_redacts_the_reason_for_a_dropped_result(conn, connect):
    job_id = enqueue(conn, make_kind(conn, "django.default", redact=["password"]), TASK)
    job = claim_one(conn, "django.default")
    step = {"name": "jobrunner.dropped_result", "value": Jsonb("cannot encode made-up")}
    call(conn, "save_step", job_id=job_id, lease_no=job["lease_no"], **step)
    finish(conn, job)
    task = value(connect("mdm_producer"), "select mdm.get_django_task(%s)", job_id)
    assert task["steps"] == [{"name": "jobrunner.dropped_result", "value": "cannot encode [redacted]"}]
