"""Handlers that commit more than once: each chunk checks the lease, the last one ends the job."""

from contextlib import suppress
from typing import Any

import psycopg
import pytest

from factories.jobs import (
    NAME,
    Connection,
    actions,
    age,
    call,
    claim,
    enqueue,
    job,
    make_tenant,
    name_of,
    recover,
    status,
    violations,
)
from jobrunner.model.job import Context, Job
from runnerkit import drain

pytestmark = pytest.mark.usefixtures("kind")

KIND = "tried"
NOT_COMMITTED = "the last transaction of the handler was not committed: its writes are lost"


KEPT: list[Any] = []  # a chunk ends when nobody refers to it any more


def test_worker_chunks_are_transactions_and_the_last_carries_the_finish(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    seen: list[tuple[str, str]] = []

    def handler(job: Job, ctx: Context) -> None:
        for number in (1, 2):
            with ctx.chunk() as chunk:
                chunk.connection.execute(NAME, (f"chunk {number}", tenant))
                if number == 2:
                    chunk.finish()
            seen.append((name_of(conn, tenant), status(conn, job.id)))
        with pytest.raises(RuntimeError, match="after the transaction that finished"):
            ctx.connection()

    assert drain(dsn, {KIND: handler}).done == 1
    assert seen == [("chunk 1", "running"), ("chunk 2", "done")]
    assert actions(conn, job_id) == ["job_enqueued", "job_done"]


def test_worker_chunks_without_a_finish_are_finished_afterwards(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with ctx.chunk() as chunk:
            chunk.connection.execute(NAME, ("chunk", tenant))

    assert drain(dsn, {KIND: handler}).done == 1
    assert (name_of(conn, tenant), status(conn, job_id)) == ("chunk", "done")


def test_worker_rolls_back_the_chunk_of_an_error_and_keeps_those_before(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with ctx.chunk() as chunk:
            chunk.connection.execute(NAME, ("first", tenant))
        with ctx.chunk() as chunk:
            chunk.connection.execute(NAME, ("second", tenant))
            raise ValueError("broken")

    assert drain(dsn, {KIND: handler}).failed == 1
    assert (name_of(conn, tenant), job(conn, job_id)["last_error"]) == ("first", "ValueError: broken")


def test_worker_error_after_the_finishing_chunk_changes_nothing(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with ctx.chunk() as chunk:
            chunk.finish()
        raise ValueError("too late")

    tally = drain(dsn, {KIND: handler})
    assert (tally.done, tally.failed, status(conn, job_id)) == (1, 0, "done")


@pytest.mark.parametrize("where", ["between", "within"])
def test_handler_commits_no_more_chunks_after_losing_its_lease(conn: Connection, dsn: str, where: str) -> None:
    """Its job is recovered between two chunks, or claimed again while it waits between two statements of one."""
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    heirs: list[Any] = []

    def lose(current: Job) -> None:
        with conn.transaction():  # so that no heartbeat, and no claim of the runner, comes in between
            age(conn, current.id)
            recover(conn)
            heirs.extend(claim(conn, KIND, worker_id="heir"))

    def handler(current: Job, ctx: Context) -> None:
        with ctx.chunk() as chunk:
            chunk.connection.execute(NAME, ("chunk 1", tenant))
        if where == "between":
            lose(current)
        for number in (2, 3):
            with ctx.chunk() as chunk:
                chunk.connection.execute(NAME, (f"chunk {number}", tenant))
                if where == "within" and number == 2:
                    lose(current)
                    assert heirs == [], "a chunk that has begun keeps its row"

    tally = drain(dsn, {KIND: handler})
    if where == "between":
        assert (name_of(conn, tenant), tally.lost, tally.done) == ("chunk 1", 1, 0)
        assert (status(conn, job_id), [heir["id"] for heir in heirs]) == ("running", [job_id])
        assert job(conn, job_id)["claimed_by"] == "heir"
    else:
        assert (name_of(conn, tenant), status(conn, job_id), tally.done) == ("chunk 3", "done", 1)
    assert violations(conn) == {}


def test_worker_fails_a_job_whose_handler_left_a_chunk_open(conn: Connection, dsn: str) -> None:
    """And when that is collected later, the transaction of the job that runs then is not rolled back."""
    tenant = make_tenant(conn)
    leaves, next_id = enqueue(conn, KIND, {"leaves": True}), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            KEPT.append(ctx.chunk())
            KEPT[-1].__enter__().connection.execute(NAME, ("left", tenant))
        else:
            ctx.connection().execute(NAME, ("next", tenant))
            KEPT.clear()

    drain(dsn, {KIND: handler})
    assert job(conn, leaves)["last_error"] == NOT_COMMITTED
    assert (status(conn, leaves), status(conn, next_id), name_of(conn, tenant)) == ("pending", "done", "next")


def test_worker_fails_a_job_whose_handler_swallowed_the_error_of_its_last_chunk(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with suppress(psycopg.Error), ctx.chunk() as chunk:
            chunk.connection.execute(NAME, ("chunk", tenant))
            chunk.connection.execute("create temp table once (n int unique deferrable initially deferred)")
            chunk.connection.execute("insert into once values (1), (1)")
            chunk.finish()

    assert drain(dsn, {KIND: handler}).failed == 1
    row = job(conn, job_id)
    assert (name_of(conn, tenant), row["status"]) == ("", "pending")
    assert row["last_error"] == NOT_COMMITTED


def test_worker_hides_from_the_next_job_what_a_handler_did_after_its_last_chunk(conn: Connection, dsn: str) -> None:
    tenant = make_tenant(conn)
    for number in range(2):
        enqueue(conn, KIND, {"number": number})
    seen: list[Any] = []

    def handler(job: Job, ctx: Context) -> None:
        if job.payload["number"] == 0:
            with ctx.chunk() as chunk:
                chunk.finish()
            chunk.connection.execute("set application_name = 'left'")
            chunk.connection.execute("begin")
            chunk.connection.execute(NAME, ("left", tenant))
        else:
            seen.append(ctx.connection().execute("show application_name").fetchone())

    assert drain(dsn, {KIND: handler}).done == 2
    assert (seen, name_of(conn, tenant)) == ([("jobrunner worker-1",)], "")


def test_worker_refuses_a_chunk_inside_the_transaction_of_the_job(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection()
        with ctx.chunk():
            pass

    drain(dsn, {KIND: handler})
    assert "RuntimeError: chunk() inside another transaction" in job(conn, job_id)["last_error"]


def test_worker_refuses_its_connection_to_a_handler_that_has_returned(conn: Connection, dsn: str) -> None:
    contexts: list[Context] = []
    refused: list[str] = []
    jobs = [enqueue(conn, KIND) for _ in range(2)]

    def handler(job: Job, ctx: Context) -> None:
        contexts.append(ctx)
        for begin in (contexts[0].connection, contexts[0].chunk().__enter__) if len(contexts) > 1 else ():
            try:
                begin()
            except RuntimeError as error:
                refused.append(str(error))

    drain(dsn, {KIND: handler})
    assert [text.split(":")[0] for text in refused] == [
        "connection() after the handler has returned",
        "chunk() after the handler has returned",
    ]
    assert {status(conn, job_id) for job_id in jobs} == {"done"}


def test_chunk_in_a_step_does_not_hold_up_a_cancellation_and_is_rolled_back(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    conn.execute("set lock_timeout = '20s'")

    def handler(job: Job, ctx: Context) -> None:
        def work() -> None:
            with ctx.chunk() as chunk:
                chunk.connection.execute(NAME, ("cancelled", tenant))
                call(conn, "stop_job", job_id=job.id)

        ctx.step("work", work)

    drain(dsn, {KIND: handler})
    assert (status(conn, job_id), name_of(conn, tenant)) == ("failed", "")


@pytest.mark.parametrize("statement", ["set local role mdm_monitor", "set transaction read only"])
def test_chunk_in_a_step_commits_with_fewer_privileges(conn: Connection, dsn: str, statement: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        def work() -> None:
            with ctx.chunk() as chunk:
                chunk.connection.execute(NAME, ("written", tenant))
                chunk.connection.execute(statement)

        ctx.step("work", work)

    drain(dsn, {KIND: handler})
    assert (status(conn, job_id), name_of(conn, tenant)) == ("done", "written")
