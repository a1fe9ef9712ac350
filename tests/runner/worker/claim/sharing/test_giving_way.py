"""ctx.give_way: a long job frees its worker between chunks, but only for a job that needs it."""

from itertools import count, pairwise
from threading import Event
from time import monotonic
from types import SimpleNamespace

import pytest

from factories.jobs import enqueue, job, make_kind, make_tenant, status
from jobrunner.db.queries.worker import JobsToYield
from jobrunner.worker.claim.sharing import long_jobs
from jobrunner.worker.config import Mode
from jobrunner.worker.limits.local_rates import Cap
from runnerkit import drain, eventually, jobrunner, serving

HANDLERS = """
import threading

has_run = threading.Event()

def long(job, ctx):
    while not has_run.wait(0.01):
        ctx.give_way()
        with ctx.chunk():
            pass

HANDLERS = {"long": long, "short": lambda job, ctx: has_run.set()}
"""


@pytest.fixture(autouse=True)
def short_turns(monkeypatch, conn):
    monkeypatch.setattr(long_jobs, "TURN_SECONDS", 0)
    monkeypatch.setattr(long_jobs, "CHECK_SECONDS", 0.01)
    make_kind(conn, "long")
    make_kind(conn, "short")


def work(ctx):
    with ctx.chunk() as chunk:
        chunk.connection.execute("select pg_sleep(0.01)")


def nothing(job, ctx):
    pass


def a_while(job, ctx):
    for _ in range(20):
        ctx.give_way()
        work(ctx)


@pytest.mark.parametrize("priority", [1, 100])
def test_long_job_gives_way_and_resumes_without_an_attempt_or_token(dsn, conn, priority):
    has_run = Event()

    def long(job, ctx):
        while not has_run.is_set():
            ctx.give_way()
            work(ctx)

    job_id = enqueue(conn, "long")
    with serving(dsn, {"long": long, "short": lambda job, ctx: has_run.set()}, caps={"long": Cap(0.002, 1)}):
        eventually(lambda: status(conn, job_id) == "running")
        enqueue(conn, "short", priority=priority)
        eventually(lambda: status(conn, job_id) == "done")
    assert job(conn, job_id)["attempts"] == 1


@pytest.mark.parametrize(
    ("other", "options"),
    [
        ({"job_kind": "short", "priority": 101}, {}),
        ({"job_kind": "reindex", "priority": 1}, {}),
        ({"job_kind": "short"}, {"concurrency": 2}),
        ({"job_kind": "short"}, {"mode": Mode.ONCE}),
    ],
    ids=["lower priority", "kind of another runner", "free worker", "once"],
)
def test_job_keeps_its_worker(dsn, conn, other, options):
    job_id = enqueue(conn, "long")
    enqueue(conn, **other)
    drain(dsn, {"long": a_while, "short": nothing}, **options)
    assert status(conn, job_id) == "done"
    assert job(conn, job_id)["releases"] == 0


def test_job_keeps_its_worker_beside_a_job_of_a_tenant_that_the_runner_does_not_serve(dsn, conn):
    served = make_tenant(conn)
    job_id = enqueue(conn, "long", tenant_id=served)
    enqueue(conn, "short", tenant_id=make_tenant(conn), priority=1)
    runs = count()

    def long(job, ctx):
        if next(runs) == 0:  # otherwise a job that gives way would do so for ever
            a_while(job, ctx)

    drain(dsn, {"long": long, "short": nothing}, tenant_ids=(served,))
    assert status(conn, job_id) == "done"
    assert job(conn, job_id)["releases"] == 0


@pytest.mark.parametrize("state", ["no chunk yet", "in a chunk", "write", "connection"])
def test_job_does_not_give_way_if_it_would_lose_work(dsn, conn, state):
    runs = count()

    def give_way_when_asked(ctx):
        eventually(ctx._offer_worker)
        ctx.give_way()

    def long(job, ctx):
        if next(runs):
            return
        if state != "no chunk yet":
            work(ctx)
        if state == "in a chunk":
            with ctx.chunk():
                give_way_when_asked(ctx)
            return
        if state == "write":
            ctx.write("select 1")
        elif state == "connection":
            ctx.connection()
        give_way_when_asked(ctx)

    job_id = enqueue(conn, "long")
    enqueue(conn, "short")
    drain(dsn, {"long": long, "short": nothing})
    assert status(conn, job_id) == "done"
    assert job(conn, job_id)["releases"] == 0


def test_long_job_gives_way_to_an_isolation_although_a_worker_is_free(dsn, conn):
    seen = []

    def long(job, ctx):
        while not seen:
            ctx.give_way()
            work(ctx)

    job_id = enqueue(conn, "long")
    with serving(dsn, {"long": long, "short": lambda job, ctx: seen.append(status(conn, job_id))}, concurrency=2):
        eventually(lambda: status(conn, job_id) == "running")
        with conn.transaction():
            conn.execute("update mdm.aa_job set run_alone = true where id = %s", [enqueue(conn, "short")])
        eventually(lambda: status(conn, job_id) == "done")
    assert seen == ["pending"]


@pytest.mark.parametrize(
    ("prepared", "ran", "expected"), [(0, 0.9, False), (0.1, 1, True), (2, 9.9, False), (2, 10, True)]
)
def test_turn_grows_with_the_preparation(monkeypatch, prepared, ran, expected):
    monkeypatch.setattr(long_jobs, "TURN_SECONDS", 1)
    lease = SimpleNamespace(started_at=100, prepared_at=100 + prepared)
    assert long_jobs.has_had_turn(lease, 100 + ran) is expected


@pytest.mark.parametrize("first", ["give_way", "chunk"])
def test_preparation_lasts_until_the_first_call_and_the_first_chunk(dsn, conn, first):
    times = []

    def long(job, ctx):
        calls = [ctx.give_way, lambda: work(ctx)]
        for call in (calls if first == "give_way" else calls[::-1]) * 2:
            call()
            times.append(ctx._lease.prepared_at)

    enqueue(conn, "long")
    drain(dsn, {"long": long})
    assert 0 < times[0] < times[1]
    assert times[1] == times[3]


def test_job_keeps_its_worker_beside_jobs_that_cannot_start(dsn, conn):
    make_kind(conn, "short", max_rate="1/h")
    enqueue(conn, "short")
    drain(dsn, {"short": nothing})
    job_id = enqueue(conn, "long", lock_key="a")
    enqueue(conn, "short", priority=1)
    with serving(dsn, {"long": a_while, "short": nothing}):
        eventually(lambda: status(conn, job_id) != "pending")
        enqueue(conn, "long", lock_key="a")
        eventually(lambda: status(conn, job_id) == "done")
    assert job(conn, job_id)["releases"] == 0


def test_cap_lets_no_other_job_begin_with_the_token_of_one_that_gave_way(dsn, conn):
    starts = []
    has_run = Event()

    def long(job, ctx):
        starts.append(job.id)
        while not has_run.is_set():
            ctx.give_way()
            work(ctx)

    first = enqueue(conn, "long")
    with serving(dsn, {"long": long, "short": lambda job, ctx: has_run.set()}, caps={"long": Cap(0.002, 1)}):
        eventually(lambda: starts)
        with conn.transaction():
            enqueue(conn, "long")
            enqueue(conn, "short")
        eventually(lambda: status(conn, first) == "done")
    assert set(starts) == {first}


@pytest.mark.slow
def test_job_resumes_without_a_token_of_the_supervisor(dsn, conn, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "chunked.py").write_text(HANDLERS)
    job_id = enqueue(conn, "long")
    enqueue(conn, "short")
    options = "--handlers=chunked --kinds=long,short --processes=1 --concurrency=1 --cap=long=1/10m"
    with jobrunner(dsn, *options.split()):
        eventually(lambda: status(conn, job_id) == "done")
    assert job(conn, job_id)["releases"] == 1


def test_other_jobs_keep_their_workers_once_one_has_given_way(dsn, conn, monkeypatch):
    contexts = {}
    may_go_on = {priority: Event() for priority in (100, 200)}

    def long(job, ctx):
        work(ctx)
        contexts[job.priority] = ctx
        may_go_on[job.priority].wait(90)
        ctx.give_way()

    kept, yielding = (enqueue(conn, "long", priority=priority) for priority in may_go_on)
    with serving(dsn, {"long": long, "short": nothing}, concurrency=2) as runner:
        eventually(lambda: len(contexts) == 2)
        enqueue(conn, "short", priority=1)
        eventually(lambda: all(ctx._offer_worker() for ctx in contexts.values()))
        monkeypatch.setattr(long_jobs, "CHECK_SECONDS", 1000)
        eventually(lambda: runner.pool._fetcher._long_jobs.due_at > monotonic() + 500)
        may_go_on[200].set()
        eventually(lambda: status(conn, yielding) == "done")
        may_go_on[100].set()
        eventually(lambda: status(conn, kept) == "done")
    assert job(conn, yielding)["releases"] == 1
    assert job(conn, kept)["releases"] == 0


def test_runner_keeps_the_answer_of_a_trial_while_the_other_job_waits(dsn, conn, monkeypatch):
    answers, contexts, may_end = [], [], Event()
    record = long_jobs.Trials.record

    def watch(trials, answer, now):
        record(trials, answer, now)
        answers.append(answer)

    def long(job, ctx):
        work(ctx)
        contexts.append(ctx)
        may_end.wait(90)

    monkeypatch.setattr(long_jobs.Trials, "record", watch)
    enqueue(conn, "long", lock_key="a")
    with serving(dsn, {"long": long, "short": nothing}):
        ctx = eventually(lambda: contexts[0])
        waiting = enqueue(conn, "short", lock_key="a", priority=1)
        eventually(ctx._offer_worker)
        answers.clear()
        eventually(lambda: len(answers) >= 10)
        assert not any(answer.tried_ids for answer in answers)
        assert ctx._offer_worker()
        conn.execute("select mdm.cancel_job(%s)", [waiting])
        eventually(lambda: not ctx._offer_worker())
        may_end.set()


def test_trials_that_find_nothing_slow_down_to_one_in_under_five_seconds():
    trials, times = long_jobs.Trials(), []
    for now in (check / 4 for check in range(60)):
        skipped = trials.ids_to_skip(now)
        trials.record(JobsToYield(job_ids=[], tried_ids=[] if skipped else [1], skipped_ids=skipped), now)
        if not skipped:
            times.append(now)
    assert [later - earlier for earlier, later in pairwise(times)] == [0.5, 1, 2, 4, 4.5]


def test_chosen_jobs_are_tried_again_once_a_worker_has_become_free():
    trials = long_jobs.Trials()
    trials.record(JobsToYield(job_ids=[1], tried_ids=[1, 2], skipped_ids=[]), 0)
    trials.forget_chosen()
    assert trials.chosen_ids == []
    assert trials.ids_to_skip(0) == [2]
