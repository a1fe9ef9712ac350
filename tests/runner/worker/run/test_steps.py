"""ctx.step, ctx.progress, and what a handler returns: kept under the lease, shown by get_job."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from factories.jobs import NAME, Connection, Row, call, enqueue, job, make_kind, make_tenant, name_of, status, value
from jobrunner.model.job import Context, Handler, Job
from runnerkit import Mode, drain, eventually, said, serving

KIND = "tried"


@pytest.fixture(autouse=True)
def kind(conn: Connection) -> str:
    return make_kind(conn, KIND, base_delay="0.01 seconds", max_attempts=3)


def shown(conn: Connection, job_id: int) -> Row:
    [row] = call(conn, "get_job", job_id=job_id)
    return row


def test_step_runs_once_whatever_happens_to_the_attempts(conn: Connection, dsn: str) -> None:
    """Its value is the same in every run: as JSON has it, also in the first."""
    uploads: list[int] = []
    seen: list[Any] = []

    def handler(job: Job, ctx: Context) -> Any:
        seen.append(ctx.step("upload", lambda: uploads.append(job.id) or {"pages": (1, 2)}))
        ctx.step("nothing", lambda: None)
        if job.attempts < 3:
            raise ValueError(f"attempt {job.attempts}")
        return seen[-1]["pages"]

    job_id = enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}, mode=Mode.DRAIN_ALL).done == 1
    assert uploads == [job_id]
    assert seen == [{"pages": [1, 2]}] * 3
    row = shown(conn, job_id)
    assert row["result"] == [1, 2]
    assert [error["error"] for error in row["errors"]] == ["ValueError: attempt 1", "ValueError: attempt 2"]


def test_async_steps_run_once_and_may_run_together(conn: Connection, dsn: str) -> None:
    calls = []

    async def upload() -> str:
        calls.append(1)
        return "url"

    async def handler(job: Job, ctx: Context) -> Any:
        values = await asyncio.gather(ctx.step("a", upload), ctx.step("b", lambda: upload()), ctx.step("c", lambda: 3))
        if job.attempts == 1:
            raise ValueError
        return values

    job_id = enqueue(conn, KIND)
    drain(dsn, {KIND: handler}, mode=Mode.DRAIN_ALL)
    assert (len(calls), shown(conn, job_id)["result"]) == (2, ["url", "url", 3])


def test_step_that_is_never_awaited_fails_the_attempt(conn: Connection, dsn: str) -> None:
    async def handler(job: Job, ctx: Context) -> None:
        with pytest.warns(RuntimeWarning, match="never awaited"):
            ctx.step("charge", lambda: 1)

    job_id = enqueue(conn, KIND, max_attempts=1)
    assert drain(dsn, {KIND: handler}).dead == 1
    assert "await ctx.step" in job(conn, job_id)["last_error"]


def test_step_that_fails_runs_again(conn: Connection, dsn: str) -> None:
    runs: list[int] = []

    def upload() -> int:
        runs.append(1)
        return 1 // (len(runs) - 1)

    job_id = enqueue(conn, KIND)
    drain(dsn, {KIND: lambda job, ctx: ctx.step("upload", upload)}, mode=Mode.DRAIN_ALL)
    assert (len(runs), shown(conn, job_id)["result"]) == (2, 1)


@pytest.mark.parametrize("inside", [False, True])
def test_step_is_refused_in_the_transaction_of_the_job(conn: Connection, dsn: str, inside: bool) -> None:
    """It would be rolled back with it, or stand though its writes are gone."""

    def handler(job: Job, ctx: Context) -> None:
        if not inside:
            ctx.connection()
        ctx.step("write", lambda: ctx.connection().execute("select 1").fetchone())

    make_kind(conn, KIND, max_attempts=1)
    job_id = enqueue(conn, KIND)
    drain(dsn, {KIND: handler})
    assert ("connection() inside a step" if inside else "step() inside another transaction") in job(conn, job_id)[
        "last_error"
    ]
    assert value(conn, "select count(*) from mdm.aa_job_step where name = 'write'") == 0


def test_progress_is_shown_while_the_handler_runs(conn: Connection, dsn: str) -> None:
    """Also from within the transaction of the job, which nobody sees into."""
    seen = threading.Event()

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute("select 1")
        for done in range(1, 1001):
            ctx.progress(done, 1000, "pages")
        assert seen.wait(30)
        ctx.progress(1000)

    job_id = enqueue(conn, KIND)
    with serving(dsn, {KIND: handler}):
        eventually(lambda: shown(conn, job_id)["progress"] == {"done": 1000, "total": 1000, "note": "pages"})
        seen.set()
        eventually(lambda: status(conn, job_id) == "done")


@pytest.mark.parametrize("end", ["returns", "writes", "chunk", "fails"])
def test_last_progress_is_kept_however_quick_the_handler_is(conn: Connection, dsn: str, end: str) -> None:
    def handler(job: Job, ctx: Context) -> None:
        ctx.progress(3, 3, "pages")
        if end == "writes":
            ctx.connection().execute("select 1")
        elif end == "chunk":
            with ctx.chunk() as chunk:
                chunk.finish()
        elif end == "fails":
            raise ValueError

    make_kind(conn, KIND, max_attempts=1)
    job_id = enqueue(conn, KIND)
    drain(dsn, {KIND: handler})
    assert shown(conn, job_id)["progress"] == {"done": 3, "total": 3, "note": "pages"}


RESULT = {"rows": 3}


def returns(job: Job, ctx: Context) -> Any:
    return RESULT


def writes(job: Job, ctx: Context) -> Any:
    ctx.connection().execute(NAME, ("written", job.tenant_id))
    ctx.connection().execute("set role mdm_monitor")  # may do nothing with jobs
    return RESULT


def chunks(job: Job, ctx: Context) -> None:
    with ctx.chunk() as chunk:
        chunk.connection.execute(NAME, ("written", job.tenant_id))
        chunk.finish(RESULT)


@pytest.mark.parametrize(("handler", "name"), [(returns, ""), (writes, "written"), (chunks, "written")])
def test_result_is_stored_with_the_end_of_the_job(conn: Connection, dsn: str, handler: Handler, name: str) -> None:
    tenant = make_tenant(conn)
    job_id = enqueue(conn, KIND, tenant_id=tenant)
    assert drain(dsn, {KIND: handler}).done == 1
    row = shown(conn, job_id)
    assert (row["status"], row["result"], name_of(conn, tenant)) == ("done", RESULT, name)


@pytest.mark.parametrize("handler", [returns, writes, chunks])
def test_late_worker_leaves_neither_result_nor_writes(conn: Connection, dsn: str, handler: Handler) -> None:
    tenant = make_tenant(conn)
    job_id = enqueue(conn, KIND, tenant_id=tenant)

    def stopped(job: Job, ctx: Context) -> Any:
        conn.execute("update mdm.aa_job set lease_no = lease_no + 1 where id = %s", (job.id,))  # claimed by another
        return handler(job, ctx)

    drain(dsn, {KIND: stopped})
    assert (shown(conn, job_id)["result"], name_of(conn, tenant)) == (None, "")


@pytest.mark.parametrize("in_chunk", [False, True])
def test_result_that_cannot_be_stored_leaves_the_job_done_with_its_writes(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, in_chunk: bool
) -> None:
    tenant = make_tenant(conn)

    def handler(job: Job, ctx: Context) -> Any:
        if not in_chunk:
            return ctx.connection().execute(NAME, ("written", tenant))
        with ctx.chunk() as chunk:
            chunk.finish(chunk.connection.execute(NAME, ("written", tenant)))

    job_id = enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).done == 1
    assert (shown(conn, job_id)["result"], name_of(conn, tenant)) == (None, "written")
    [line] = said(lines, "result_dropped")
    assert "Cursor" in line["reason"]


def test_second_result_is_reported(conn: Connection, dsn: str, lines: pytest.LogCaptureFixture) -> None:
    def handler(job: Job, ctx: Context) -> Any:
        with ctx.chunk() as chunk:
            chunk.finish(2)
        return 1

    enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).done == 1
    [line] = said(lines, "error_after_finish")
    assert "the same result, or none" in line["error"]


def test_result_that_was_given_to_finish_may_be_returned_too(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture
) -> None:
    def handler(job: Job, ctx: Context) -> Any:
        with ctx.chunk() as chunk:
            chunk.finish([1])
        return [1]

    job_id = enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).done == 1
    assert shown(conn, job_id)["result"] == [1]
    assert said(lines, "error_after_finish") == []


def test_result_waits_for_whoever_holds_the_job(conn: Connection, dsn: str, connect: Callable[..., Connection]) -> None:
    """The completer tells it again, and others beside it are not held up."""
    other = connect(autocommit=False)

    def handler(job: Job, ctx: Context) -> Any:
        if job.payload.get("held"):
            other.execute("select from mdm.aa_job where id = %s for update", (job.id,))
        return job.id

    held, free = enqueue(conn, KIND, {"held": True}), enqueue(conn, KIND)
    with serving(dsn, {KIND: handler}):
        eventually(lambda: status(conn, free) == "done")
        assert status(conn, held) == "running"
        other.rollback()
        eventually(lambda: status(conn, held) == "done")
    assert [shown(conn, job_id)["result"] for job_id in (held, free)] == [held, free]
