"""A task whose job is cancelled is revoked, wherever its results are kept."""

import threading
from time import sleep

import pytest
from celery import chord, signals
from celery.exceptions import ChordError, TaskRevokedError
from psycopg.types.json import Jsonb

from celerykit import all_jobs, fates, shop_of
from factories.jobs import call, claim_one, enqueue, make_tenant, rows
from jobrunner.db.connect import Target
from jobrunner.model.selection import choose
from jobrunner.worker.claim.sharing.queue_turns import QueueTurns
from jobrunner.worker.config import RunnerConfig
from runnerkit import drain, eventually, serving

NOTICE = "celery:celery.cancelled"


@pytest.fixture
def revocations():
    """Whether each revoked task was terminated."""
    found = []

    def note(terminated, **_):
        found.append(terminated)

    signals.task_revoked.connect(note)
    yield found
    signals.task_revoked.disconnect(note)


def stop_all(conn, limit=1000):
    while rows(conn, "select mdm.stop_jobs(%s, %s, false)", Jsonb({"all": True}), limit):
        pass


def expire(conn, job):
    call(conn, "set_job_kind", job_kind="note", settings=Jsonb({"expires_after": "1 hour"}))
    conn.execute("update mdm.aa_job set available_at = now() - interval '1 day', created_at = now() - interval '1 day'")
    conn.execute("select mdm.expire_jobs()")


WAYS = {
    "stop": lambda conn, job: call(conn, "stop_job", job_id=job),
    "cancel": lambda conn, job: call(conn, "cancel_job", job_id=job),
    "discard": lambda conn, job: call(conn, "discard_job", job_id=job),
    "stop all": lambda conn, job: stop_all(conn),
    "claimed by a dead runner": lambda conn, job: call(conn, "stop_job", job_id=claim_one(conn, "note")["id"]),
    "expiry": expire,
}


@pytest.mark.parametrize("backend", [None, "cache+memory://"])
@pytest.mark.parametrize("way", WAYS)
def test_cancelled_task_is_revoked(shop, noted, conn, revocations, way, backend):
    shop.conf.result_backend = backend
    shop.deploy()
    result = shop.app.tasks["note"].delay()
    WAYS[way](conn, all_jobs(conn)[0]["id"])
    shop.work("celery")
    with pytest.raises(TaskRevokedError):
        result.get(timeout=60)
    assert result.state == "REVOKED"
    assert noted == []
    assert len(revocations) == 1
    assert fates(conn)[-1] == (NOTICE, "done")


def test_running_task_is_reported_once(shop, conn, revocations):
    has_started = threading.Event()

    @shop.task(name="spin")
    def spin():
        has_started.set()
        while True:
            sleep(0.01)

    shop.deploy()
    result = spin.delay()
    with serving(shop.login_dsn, dict(shop.jobs)):
        assert has_started.wait(60)
        call(conn, "stop_job", job_id=all_jobs(conn)[0]["id"])
        eventually(lambda: result.state == "REVOKED")
    shop.work()
    assert revocations == [True]
    assert fates(conn) == [("spin", "failed"), (NOTICE, "done")]


def test_cancelled_member_fails_its_chord_until_it_is_replayed(shop, add, noted, conn):
    shop.deploy()
    options = {"job_options": {"tenant_id": str(make_tenant(conn))}}
    result = chord([add.s(1, 1).set(**options), add.s(2, 2).set(**options)])(shop.app.tasks["note"].s())
    member = all_jobs(conn)[0]
    call(conn, "stop_job", job_id=member["id"])
    shop.work()
    assert isinstance(result.result, ChordError)
    assert all_jobs(conn)[2]["tenant_id"] == member["tenant_id"]
    call(conn, "replay_job", job_id=member["id"])
    shop.work()
    assert noted == [([2, 4],)]


def test_task_that_is_replayed_before_its_notice_is_not_revoked(shop, add, conn, revocations):
    shop.deploy()
    result = add.delay(1, 2)
    call(conn, "stop_job", job_id=all_jobs(conn)[0]["id"])
    call(conn, "replay_job", job_id=all_jobs(conn)[0]["id"])
    shop.work()
    assert result.get(timeout=60) == 3
    assert revocations == []


@pytest.mark.parametrize("backend", [None, "cache+memory://"])
def test_replayed_task_is_no_longer_revoked_when_it_starts(shop, conn, backend):
    shop.conf.result_backend = backend
    own_state = shop.task(name="own_state", bind=True)(lambda self: self.backend.get_state(self.request.id))
    shop.deploy()
    result = own_state.delay()
    stop_all(conn)
    shop.work()
    assert shop.app.backend.get_state(result.id) == "REVOKED"
    call(conn, "replay_job", job_id=all_jobs(conn)[0]["id"])
    shop.work()
    assert result.get(timeout=60) == "PENDING"


@pytest.mark.parametrize("max_priority", [None, 10], ids=["redis", "rabbitmq"])
def test_cancelled_flood_does_not_hold_up_a_new_task(shop, conn, revocations, max_priority):
    shop.conf.task_queue_max_priority = max_priority
    count = shop.task(name="count")(lambda: len(revocations))
    shop.deploy()
    for _ in range(30):
        count.delay()
    stop_all(conn)
    result = count.apply_async(queue="elsewhere")
    shop.work()
    assert result.get(timeout=60) == 0
    assert len(revocations) == 30


def test_runner_of_one_kind_reports_cancellations_and_needs_no_turns(shop, conn):
    shop.conf.task_routes = {"mail": {"queue": "mail"}}
    mail = shop.task(name="mail")(lambda: None)
    shop.deploy()
    result = mail.delay()
    stop_all(conn)
    handlers = choose(dict(shop.jobs), ["mail"])
    drain(shop.login_dsn, handlers)
    assert result.state == "REVOKED"
    assert not QueueTurns(RunnerConfig(target=Target(shop.dsn), handlers=handlers), dict).are_needed


def test_cancelling_a_dead_task_keeps_its_failure(shop, add, conn):
    shop.deploy()
    result = add.delay(1, "two")
    shop.work()
    call(conn, "stop_job", job_id=all_jobs(conn)[0]["id"])
    assert fates(conn) == [("add", "failed")]
    assert result.state == "FAILURE"


def test_task_that_no_runner_has_is_revoked(shop, conn):
    shop.deploy()
    result = shop.app.send_task("misspelled", queue="unserved")
    stop_all(conn)
    shop.work("celery")
    assert result.state == "REVOKED"


def test_notice_goes_to_the_namespace_of_its_task_and_hides_the_message(shop, dsn, conn):
    shop.deploy()
    with shop_of(dsn, name="crm", namespace="crm") as crm:
        task = crm.task(name="call")(lambda number: None)
        crm.deploy()
        result = task.delay("made-up-number")
        stop_all(conn)
        assert fates(conn)[-1] == ("celery:crm::celery.cancelled", "pending")
        assert "made-up-number" not in str(rows(conn, "select mdm.show_job(%s)", all_jobs(conn)[-1]["id"]))
        crm.work()
        assert result.state == "REVOKED"


def test_job_that_is_no_task_gets_no_notice(shop, conn):
    native = shop.jobs.handler(name="native")(lambda: None)
    shop.deploy()
    call(conn, "stop_job", job_id=native.enqueue(conn))
    assert fates(conn) == [("native", "failed")]


def test_notice_that_a_producer_enqueues_is_refused(shop, conn):
    shop.deploy()
    enqueue(conn, NOTICE)
    shop.work()
    assert "only the queue enqueues" in all_jobs(conn)[0]["last_error"]


def test_refused_notice_does_not_prevent_the_cancellation(shop, add, conn):
    shop.deploy()
    call(conn, "set_job_kind", job_kind=NOTICE, settings=Jsonb({"tenant_required": True}))
    add.delay(1, 2)
    stop_all(conn)
    assert fates(conn) == [("add", "failed")]


@pytest.mark.slow
def test_notices_do_not_hide_the_rest_of_a_flood(shop, add, conn):
    shop.deploy()
    conn.execute("select count(mdm.enqueue_job(%s)) from generate_series(1, 20000)", [NOTICE])
    add.apply_async([1, 2], countdown=3600)
    stop_all(conn)
    assert rows(conn, "select job_kind from mdm.aa_job where status = 'failed'") == [{"job_kind": "add"}]
