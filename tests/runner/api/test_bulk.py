"""`@jobs.bulk` without a runner: registration, enqueueing and the test helpers."""

import asyncio
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from datetime import date
from typing import NamedTuple, TypedDict

import psycopg
import pydantic
import pytest

from factories.jobs import job, make_kind, make_tenant, value
from jobrunner import BulkContext, Jobs, PayloadError, PermanentError, Snooze
from jobrunner.testing import FakeContext, call, eager, enqueued, run_due
from runnerkit import said

KIND = "visits"
INSERT = "insert into bulk_page select unnest(%s::text[])"


@dataclass(frozen=True, slots=True)
class Visit:
    page: str
    day: date | None = None
    tags: list[str] = field(default_factory=list)


class VisitTuple(NamedTuple):
    page: str
    day: date | None = None


class VisitModel(pydantic.BaseModel):
    page: str
    day: date | None = None


class VisitDict(TypedDict):
    page: str


def nothing(visits):
    pass


@pytest.fixture
def test(conn, dsn):
    """A connection in a transaction, with a table that refuses the page "bad"."""
    make_kind(conn, KIND)
    with psycopg.connect(dsn) as connection:
        connection.execute("create temp table bulk_page (page text check (page <> 'bad'))")
        yield connection
        connection.rollback()


def recorder(*, is_async=False, use_connection=False, **options):
    """Return a `Jobs`, its bulk handler and that handler's calls. It fails the page "refused" by itself."""
    jobs, calls = Jobs(), []

    def record(ctx: BulkContext, visits: list[Visit]):
        calls.append([visit.page for visit in visits])
        for visit in visits:
            if visit.page == "refused":
                ctx.fail(visit, PermanentError("refused"))
        write = ctx.connection().execute if use_connection else ctx.write
        write(INSERT, [[page for page in calls[-1] if page != "refused"] or ["nothing"]])
        return [page.upper() for page in calls[-1]]

    async def record_async(ctx: BulkContext, visits: list[Visit]):
        return record(ctx, visits)

    return jobs, jobs.bulk(Visit, name=KIND, **options)(record_async if is_async else record), calls


def pages(connection):
    return value(connection, "select array(select page from bulk_page order by page)")


@pytest.mark.parametrize("item", [Visit, VisitTuple, VisitModel])
def test_fields_of_the_class_are_the_arguments_of_a_job(test, item):
    jobs, seen = Jobs(), []
    kind = jobs.bulk(item, name=KIND)(lambda visits: seen.extend(visits))
    kind.enqueue(test, "/", day=date(2030, 1, 31))
    kind.enqueue(test, page="/about")
    with pytest.raises(TypeError, match="page is missing"):
        kind.enqueue(test, day=None)
    assert enqueued(test, kind) == [{"page": "/", "day": "2030-01-31"}, {"page": "/about"}]
    run_due(test, jobs)
    assert seen == [item(page="/", day=date(2030, 1, 31)), item(page="/about")]


@pytest.mark.parametrize(
    ("item", "options", "function", "message"),
    [
        (nothing, {}, nothing, "needs a class"),
        (dict, {}, nothing, "needs a class"),
        (VisitDict, {}, nothing, "needs a class"),
        (NamedTuple("Item", [("job", int)]), {}, nothing, "cannot have a field called job"),
        (Visit, {"size": 0}, nothing, "from 1 to 1000"),
        (Visit, {"size": 1001}, nothing, "from 1 to 1000"),
        (Visit, {"wait": -1}, nothing, "wait must be a duration"),
        (Visit, {"wait": "soon"}, nothing, "is not a duration"),
        (Visit, {"retries": 3}, nothing, "retries is unknown"),
        (Visit, {"max_running": 1}, nothing, "set max_running=100"),
        (Visit, {"max_running_per_tenant": 99}, nothing, "counts jobs, not calls"),
        (Visit, {"max_rate": "10/s", "wait": 1}, nothing, "remove wait"),
        (Visit, {}, lambda ctx: None, "takes a list of items"),
        (Visit, {}, lambda job, ctx: None, "takes a list of items"),
        (Visit, {}, lambda visits, more: None, "takes a list of items"),
    ],
)
def test_registration_refuses_what_cannot_work(item, options, function, message):
    jobs = Jobs()
    with pytest.raises((TypeError, ValueError), match=message):
        jobs.bulk(item, **options)(function)
    assert not jobs


def test_function_can_be_called_directly_or_for_one_job(test):
    kind = Jobs().bulk(Visit)(lambda visits: [visit.page for visit in visits])
    assert kind([Visit("a"), Visit("b")]) == ["a", "b"]
    assert kind.run(page="a") == "a"
    assert call(kind, {"page": "a"}) == "a"
    _, record, _ = recorder()
    assert (record.run(test, page="a"), pages(test)) == ("A", ["a"])
    with pytest.raises(PermanentError, match="refused"):
        call(record, {"page": "refused"})


@pytest.mark.parametrize("is_async", [False, True])
def test_call_takes_a_list_of_payloads(test, is_async):
    _, kind, calls = recorder(is_async=is_async)
    wait = asyncio.run if is_async else lambda result: result
    done, refused, unfit = wait(call(kind, [{"page": "a"}, {"page": "refused"}, {}], FakeContext(test)))
    assert (done, type(refused), type(unfit)) == ("A", PermanentError, PayloadError)
    wait(call(kind, [{"page": "refused"}], FakeContext(test)))
    assert (calls, pages(test)) == ([["a", "refused"], ["refused"]], ["a"])


def test_results_that_do_not_match_the_items_are_dropped(lines):
    kind = Jobs().bulk(Visit)(lambda visits: len(visits))
    assert call(kind, [{"page": "a"}]) == [None]
    assert len(said(lines, "result_dropped")) == 1


def test_results_are_dropped_if_the_list_holds_other_objects(lines):
    @Jobs().bulk(Visit)
    def normalize(visits):
        visits[:] = [replace(visit, page=visit.page.lower()) for visit in visits]
        return [visit.page for visit in visits]

    assert call(normalize, [{"page": "A"}]) == [None]
    assert len(said(lines, "result_dropped")) == 1


def test_exception_among_the_results_fails_its_job(test):
    jobs = Jobs()

    async def fetch(visit):
        return int(visit.page)

    @jobs.bulk(Visit, name=KIND)
    async def fetch_all(visits):
        return await asyncio.gather(*map(fetch, visits), return_exceptions=True)

    ids = [fetch_all.enqueue(test, page=page) for page in ("1", "x")]
    run_due(test, jobs, raise_errors=False)
    assert [job(test, job_id)["status"] for job_id in ids] == ["done", "pending"]
    assert job(test, ids[1])["last_error"].startswith("ValueError")


def test_cancelled_task_among_the_results_fails_its_job(test):
    jobs = Jobs()

    @jobs.bulk(Visit, name=KIND)
    async def fetch_all(visits):
        tasks = [asyncio.create_task(asyncio.sleep(int(visit.page))) for visit in visits]
        _, late = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in late:
            task.cancel()
        return await asyncio.gather(*tasks, return_exceptions=True)

    ids = [fetch_all.enqueue(test, page=page) for page in ("0", "600")]
    run_due(test, jobs, raise_errors=False)
    assert [job(test, job_id)["status"] for job_id in ids] == ["done", "pending"]
    assert job(test, ids[1])["last_error"].startswith("CancelledError")


@pytest.mark.parametrize(
    ("returned", "error"),
    [
        (lambda visits: [OSError("not sent")], OSError),
        (lambda visits: {visit.page: OSError("not sent") for visit in visits}, OSError),
        (lambda visits: OSError("not sent"), OSError),
        (lambda visits: map(print, visits), TypeError),
        (lambda visits: (print(visit) for visit in visits), TypeError),
        (lambda visits: [asyncio.sleep(0) for _ in visits], TypeError),
        (lambda visits: [Future() for _ in visits], TypeError),
    ],
)
def test_call_fails_if_its_value_shows_undone_work_of_no_known_job(returned, error):
    with pytest.raises(error):
        call(Jobs().bulk(Visit)(returned), [{"page": "a"}, {"page": "b"}])


def test_error_inside_a_result_fails_its_job_and_one_already_reported_fails_no_other():
    error = OSError("not sent")

    def report(ctx, visits):
        ctx.fail(visits[0], error)
        return [error]

    assert call(Jobs().bulk(Visit)(lambda visits: [{"sent": error}, 7]), [{"page": "a"}, {"page": "b"}]) == [error, 7]
    assert call(Jobs().bulk(Visit)(report), [{"page": "a"}, {"page": "b"}]) == [error, None]


def test_fail_needs_an_item_of_the_call():
    kind = Jobs().bulk(Visit)(lambda ctx, visits: ctx.fail(Visit("a"), ValueError()))
    with pytest.raises(ValueError, match="not a copy"):
        call(kind, {"page": "a"})


def test_run_due_forms_calls_by_size_and_tenant(test):
    jobs, kind, calls = recorder(size=3, wait="1h")
    of_tenant = kind.options(tenant_id=make_tenant(test))
    ids = [(of_tenant if page in "bdfh" else kind).enqueue(test, page=page) for page in "abcdefgh"]
    assert sorted(each.id for each in run_due(test, jobs)) == ids
    assert calls == [["a", "c"], ["b"], ["d", "f", "h"], ["e", "g"]]
    assert [jobs.status(test, job_id).result for job_id in ids] == list("ABCDEFGH")


@pytest.mark.parametrize("options", [{}, {"is_async": True}, {"use_connection": True}])
def test_run_due_finds_the_bad_job_as_a_runner_does(test, options):
    jobs, kind, calls = recorder(**options)
    ids = [kind.enqueue(test, page=page) for page in ("a", "refused", "bad", "d")]
    run_due(test, jobs, raise_errors=False)
    assert calls == [["a", "refused", "bad", "d"], ["a", "bad"], ["a"], ["d"], ["bad"]]
    assert [job(test, job_id)["status"] for job_id in ids] == ["done", "dlq", "pending", "done"]
    assert pages(test) == ["a", "d"]


def test_run_due_postpones_the_jobs_of_a_call_that_snoozes(test):
    jobs = Jobs()

    @jobs.bulk(Visit, name=KIND)
    def snooze(visits):
        raise Snooze(600, "busy")

    ids = [snooze.enqueue(test, page=page) for page in "ab"]
    run_due(test, jobs, raise_errors=False)
    assert [(job(test, job_id)["status"], job(test, job_id)["attempts"]) for job_id in ids] == [("pending", 0)] * 2


def test_run_due_raises_the_error_of_a_single_job(test):
    jobs, kind, _ = recorder()
    jobs.enqueue_many(test, [kind.new(page="a"), kind.new(page="refused")])
    with pytest.raises(PermanentError, match="refused"):
        run_due(test, jobs)


def test_run_due_works_with_an_asynchronous_connection(conn, dsn):
    make_kind(conn, KIND)
    jobs, kind, calls = recorder(is_async=True)

    async def run():
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            await connection.execute("create temp table bulk_page (page text check (page <> 'bad'))")
            await jobs.enqueue_many(connection, [kind.new(page="a"), kind.new(page="bad")])
            await run_due(connection, jobs, raise_errors=False)

    asyncio.run(run())
    assert calls == [["a", "bad"], ["a"], ["bad"]]


def test_eager_mode_runs_what_is_enqueued_together_in_one_call(test):
    jobs, kind, calls = recorder(wait="1h")
    with eager():
        kind.enqueue(test, page="a")
        jobs.enqueue_many(test, [kind.new(page="b"), kind.new(page="c")])
    assert (calls, pages(test)) == ([["a"], ["b", "c"]], ["a", "b", "c"])
