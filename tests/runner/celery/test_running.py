"""Running Celery tasks: outcomes, retries, revocations, signals and chords."""

import asyncio
import sys
import threading
from inspect import signature
from time import sleep

import pytest
from celery import Task, chord, group, signals
from celery.exceptions import (
    ChordError,
    Ignore,
    Reject,
    SoftTimeLimitExceeded,
    TaskRevokedError,
    TimeLimitExceeded,
    WorkerLostError,
)
from kombu import Queue
from psycopg.conninfo import make_conninfo

from celerykit import all_jobs, fates, shop_of
from factories.jobs import age, call, claim_one, make_due, make_tenant, recover, rows, value
from installed import bind_to_tenant
from runnerkit import eventually, serving
from servers.pgbouncer import pgbouncer, through

pytestmark = pytest.mark.any_version


@pytest.fixture
def fragile(shop):
    """A task that fails as long as its argument is in `fragile.broken`."""

    @shop.task(name="fragile", broken={"bad"})
    def fragile(item):
        if item in fragile.broken:
            raise KeyError(item)
        return item

    return fragile


def spin():
    while True:
        sleep(0.01)


def test_failed_task_is_a_dead_job_whose_replay_continues_the_chain(shop, fragile, noted, conn):
    shop.deploy()
    note = shop.app.tasks["note"]
    result = (fragile.s("bad").on_error(note.si("failed")) | note.s()).delay()
    shop.work()
    with pytest.raises(KeyError):
        result.get()
    dead = all_jobs(conn)[0]
    assert (dead["status"], dead["attempts"], noted) == ("dlq", 1, [("failed",)])
    assert "raise KeyError(item)" in value(conn, "select traceback from mdm.show_job(%s)", dead["id"])
    fragile.broken.clear()
    call(conn, "replay_job", job_id=dead["id"])
    shop.work()
    assert (noted[1:], shop.app.AsyncResult(result.id).state) == ([("bad",)], "SUCCESS")


def test_retry_is_an_attempt_of_the_same_job_with_its_new_arguments(shop, conn):
    @shop.task(name="count", bind=True)
    def count(self, seen):
        if self.request.retries < 2:
            raise self.retry([[*seen, self.request.retries]], exc=OSError("busy"), countdown=3600)
        return seen

    shop.deploy()
    result = count.delay([])
    for attempts in (1, 2):
        shop.work()
        [job] = all_jobs(conn)
        assert (job["status"], job["attempts"], result.state) == ("pending", attempts, "RETRY")
        assert "OSError: busy" in job["last_error"]
        assert value(conn, "select available_at - now() between '59 min' and '1 hour' from mdm.aa_job")
        make_due(conn, job["id"])
    shop.work()
    assert (result.get(), fates(conn)) == ([0, 1], [("count", "done")])


def test_autoretry_ends_in_a_dead_job(shop, conn):
    task = shop.task(name="call", autoretry_for=[ZeroDivisionError], default_retry_delay=0)(lambda: 1 / 0)
    shop.deploy()
    result = task.delay()
    shop.work(wait=True)
    assert ([(job["status"], job["attempts"]) for job in all_jobs(conn)], result.state) == ([("dlq", 4)], "FAILURE")


@pytest.mark.parametrize("cause", ["queue", "countdown", "attempts"])
def test_retry_that_does_not_fit_its_job_becomes_another(shop, conn, cause):
    shop.conf.task_queues = [Queue("celery"), Queue("slow")]
    options = {"queue": {"queue": "slow"}, "countdown": {"countdown": 2 * 86400}, "attempts": {}}[cause]

    @shop.task(name="again", bind=True)
    def again(self):
        raise self.retry(**options)

    shop.deploy()
    again.apply_async(job_options={"lock_key": "one"})
    if cause == "attempts":
        conn.execute("update mdm.aa_job set attempts = 95")
    shop.work()
    assert fates(conn) == [("again", "done"), ("celery:slow" if cause == "queue" else "again", "pending")]
    assert all_jobs(conn)[1]["lock_key"] == "one"


def test_ignore_and_reject(shop, conn):
    @shop.task(name="picky", bind=True, acks_late=True)
    def picky(self, how):
        if self.request.delivery_info["redelivered"]:
            return "second time"
        raise Ignore() if how == "ignore" else Reject("no", requeue=how == "requeue")

    shop.deploy()
    results = [picky.delay(how) for how in ("ignore", "reject", "requeue")]
    shop.work(wait=True)
    assert [status for _, status in fates(conn)] == ["done", "dlq", "done"]
    assert (results[0].state, results[2].get()) == ("PENDING", "second time")


def test_expired_and_revoked_tasks_do_not_run(shop, noted):
    shop.deploy()
    note = shop.app.tasks["note"]
    results = [note.apply_async([1], expires=-1), note.delay(2), note.s(3).set(countdown=3600).delay()]
    results[1].revoke()
    results[2].revoke()
    stamped = note.s(4)
    stamped.stamp(order="7")
    results.append(stamped.delay())
    shop.app.control.revoke_by_stamped_headers({"order": ["7"]})
    note.delay(5)
    shop.work()
    assert (noted, [result.state for result in results]) == ([(5,)], ["REVOKED"] * 4)


@pytest.mark.parametrize("how", ["terminate", "cancel"])
def test_running_task_can_be_stopped(shop, conn, how):
    task = shop.task(name="spin", track_started=True)(spin)
    shop.deploy()
    result = task.delay()
    with serving(shop.login_dsn, dict(shop.jobs)):
        eventually(lambda: result.state == "STARTED")
        if how == "terminate":
            result.revoke(terminate=True)
        else:
            call(conn, "cancel_job", job_id=all_jobs(conn)[0]["id"])
        with pytest.raises(TaskRevokedError, match="terminated"):
            result.get(timeout=60)


def test_time_limits_of_tasks_and_calls(shop, noted, conn):
    @shop.task(name="slow", soft_time_limit=0.05)
    def slow(stubborn):
        try:
            spin()
        except SoftTimeLimitExceeded:
            return spin() if stubborn else "tidied up"

    shop.deploy()
    soft = slow.delay(False)
    hard = slow.apply_async([True], time_limit=0.3, link_error=shop.app.signature("note", ["late"], immutable=True))
    shop.work()
    assert soft.get() == "tidied up"
    with pytest.raises(TimeLimitExceeded):
        hard.get()
    assert (noted, fates(conn)[:2]) == ([("late",)], [("slow", "done"), ("slow", "dlq")])


def test_exit_in_a_task_is_a_lost_worker(shop):
    task = shop.task(name="leave")(lambda: sys.exit(3))
    shop.deploy()
    result = task.delay()
    shop.work()
    with pytest.raises(WorkerLostError, match="SystemExit"):
        result.get()


def test_task_that_was_claimed_but_not_started_survives_a_crash(shop, add, conn):
    shop.deploy()
    result = add.delay(1, 2)
    age(conn, claim_one(conn, "add")["id"])
    assert list(recover(conn).values()) == ["pending"]
    shop.work()
    assert result.get() == 3


def test_signals_custom_classes_and_middleware_see_the_task(shop):
    seen = []

    class Traced(Task):
        def __call__(self, *args, **kwargs):
            seen.append("call")
            return super().__call__(*args, **kwargs)

        def on_success(self, retval, *args):
            seen.append(f"success {retval}")

    @shop.jobs.around
    def hook(job, ctx):
        result = yield
        seen.append(f"hook {result}")

    task = shop.task(name="own_id", base=Traced, bind=True)(lambda self: self.request.id)
    names = ("before_task_publish", "after_task_publish", "task_received", "task_prerun", "task_postrun")
    receivers = {name: lambda name=name, **_: seen.append(name) for name in names}
    shop.deploy()
    try:
        for name, receiver in receivers.items():
            getattr(signals, name).connect(receiver)
        task.apply_async(task_id="seven")
        shop.work()
    finally:
        for name, receiver in receivers.items():
            getattr(signals, name).disconnect(receiver)
    assert seen == [*names[:4], "call", "success seven", "task_postrun", "hook seven"]


def test_chord_of_concurrent_members_runs_its_body_once_with_results_in_order(shop, add, noted, conn):
    shop.deploy()
    chord((add.s(number, 0) for number in range(30)), shop.app.signature("note")).delay()
    shop.work(concurrency=8)
    assert noted == [(list(range(30)),)]
    assert value(conn, "select count(*) from mdm.aa_job_value_part") == 0


def test_chord_takes_replacements_and_added_members(shop, add):
    @shop.task(name="split", bind=True)
    def split(self):
        self.add_to_chord(add.s(5, 5))
        self.replace(group(add.s(1, 1), add.s(2, 2)))

    echo = shop.task(name="echo")(lambda results: results)
    shop.deploy()
    result = chord([split.s(), add.s(3, 3)], echo.s()).delay()
    shop.work()
    # Celery 5.4 sends all members of the new group with the index of the task that they replace, on any broker.
    keeps_indexes = "group_index" in signature(group._apply_tasks).parameters
    assert sorted(result.get(), key=str) in ([10, 6, [2, 4]], *([] if keeps_indexes else [[10, 6, [4, 2]]]))


def test_chord_body_waits_until_its_failed_member_is_replayed(shop, fragile, noted, conn):
    shop.deploy()
    note = shop.app.tasks["note"]
    result = chord([fragile.s("good"), fragile.s("bad")], note.s().on_error(note.si("failed"))).delay()
    shop.work()
    with pytest.raises(ChordError, match="KeyError"):
        result.get(follow_parents=False)
    for _ in range(2):  # it fails once more
        assert noted == [("failed",)]
        call(conn, "replay_job", job_id=all_jobs(conn)[1]["id"])
        shop.work()
        fragile.broken.clear()
    assert noted == [("failed",), (["good", "bad"],)]


def test_results_expire_and_can_be_forgotten(shop, add, conn):
    shop.conf.result_expires = 60
    shop.deploy()
    old, forgotten = add.delay(1, 1), add.delay(2, 2)
    shop.work()
    forgotten.forget()
    assert rows(conn, "select expires_at - now() between '1 s' and '60 s' as soon from mdm.aa_job_value") == [
        {"soon": True}
    ]
    conn.execute("update mdm.aa_job_value set expires_at = now()")
    assert (old.state, forgotten.state) == ("PENDING", "PENDING")


def test_tenant_follows_the_canvas_and_is_hidden_from_other_tenants(shop, add, dsn, conn, tenant):
    shop.deploy()
    result = (add.s(1, 1).set(job_options={"tenant_id": str(tenant)}) | add.s(1)).delay()
    bind_to_tenant(conn, "test_mdm_producer", make_tenant(conn, "other"))
    with shop_of(dsn, login="test_mdm_producer") as other:
        other.app.control.revoke(result.id)
        shop.work()
        assert other.app.AsyncResult(result.id).state == "PENDING"
    assert ([job["tenant_id"] for job in all_jobs(conn)], result.get()) == ([tenant, tenant], 3)


def test_embedded_runner_takes_one_task_at_a_time_and_answers_a_ping(shop):
    threads = set()

    @shop.task(name="where")
    def task():
        threads.add(threading.get_ident())
        sleep(0.02)

    shop.deploy()
    assert shop.app.control.inspect().ping() is None

    async def main():
        async with shop.jobs.running():
            await asyncio.to_thread(group(task.s() for _ in range(4)).delay().get)
            return shop.app.control.inspect().ping()

    assert (asyncio.run(main()), len(threads)) == ({"jobrunner@1": {"ok": "pong"}}, 1)


def test_canvas_works_through_a_transaction_pooler(pg_server, dsn):
    with (
        pgbouncer(pg_server.server) as port,
        shop_of(dsn, own_dsn=through(make_conninfo(dsn, user="test_mdm_worker"), port)) as shop,
    ):
        total = shop.task(name="total")(lambda numbers: sum(numbers))
        shop.deploy()
        result = chord((total.s([number]) for number in range(10)), total.s()).delay()
        shop.work(concurrency=3)
        assert result.get() == 45
