"""What fails or is lost after a handler has finished its job is stored with the job, and raised in tests."""

import asyncio
import json
from contextlib import suppress

import psycopg
import pytest

from factories.jobs import enqueue, job, make_kind, value
from jobrunner import Jobs, Snooze, WaitFailed
from jobrunner.testing import FakeContext, call, eager, run_due
from runnerkit import drain, run, said

KIND = "finishing"
INSERT = "insert into public.noted default values"
NOTED = "select count(*) from public.noted"
LOST_RESULT = "the result was returned after the job had finished"


@pytest.fixture(autouse=True)
def kind(conn):
    make_kind(conn, KIND, base_delay="1 hour", redact=["token"])
    conn.execute("create table public.noted (); grant all on public.noted to public")


def throw(error):
    raise error


LOSSES = {
    "result": (lambda ctx: True, LOST_RESULT),  # if it has finished with another
    "write": (lambda ctx: ctx.write(INSERT), "write() after the transaction that finished the job"),
    "error": (lambda ctx: throw(ValueError("too late")), "too late"),
    "snooze": (lambda ctx: throw(Snooze(60, "not yet")), "not yet"),
}


def finisher(jobs, dsn, way, afterwards, result=None):
    @jobs.handler(name=KIND)
    def handler(ctx, token: str = ""):
        if way == "chunk":
            with ctx.chunk() as chunk:
                chunk.finish(result)
        else:
            with psycopg.connect(dsn) as session:
                ctx.finish(session, result)
        return afterwards(ctx)

    return handler


def finishing(*args, **options):
    jobs = Jobs()
    finisher(jobs, *args, **options)
    return jobs


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("way", ["session", "chunk"])
def test_runner_stores_the_reason_and_leaves_the_job_done(conn, dsn, lines, way, loss):
    afterwards, reason = LOSSES[loss]
    job_id = enqueue(conn, KIND, idempotency_key="key")
    assert drain(dsn, finishing(dsn, way, afterwards, result=5)).done == 1
    found = Jobs().status(conn, job_id)
    assert (found.status, found.last_error, found.result, found.result_error) == ("done", None, 5, None)
    assert reason in found.error_after_finish
    assert len(said(lines, "error_after_finish")) == 1
    assert value(conn, "select coalesce(sum(errors), 0) from mdm.job_stats()") == 0
    assert value(conn, "select count(*) from mdm._recent_failures()") == 0


@pytest.mark.parametrize("returned", [None, 5, object()], ids=["nothing", "the same", "not JSON"])
@pytest.mark.parametrize("way", ["session", "chunk"])
def test_handler_that_loses_nothing_has_no_error(conn, dsn, way, returned):
    jobs = finishing(dsn, way, lambda ctx: returned, result=5)
    job_id = enqueue(conn, KIND)
    assert drain(dsn, jobs).done == 1
    found = jobs.status(conn, job_id)
    assert (found.result, found.errors, found.error_after_finish) == (5, [], None)
    assert call(jobs[KIND], {}, FakeContext(conn)) is returned


def test_reason_is_redacted_and_shown_by_the_commands(conn, dsn):
    job_id = enqueue(conn, KIND, {"token": "hunter22"})
    drain(dsn, finishing(dsn, "session", lambda ctx: throw(ValueError("refused hunter22"))))
    assert "hunter22" not in value(conn, "select json_agg(value)::text from mdm.aa_job_step")
    for command in (["jobs", "show"], ["explain"]):
        assert "error after it had finished: ValueError: refused [redacted]" in run(dsn, *command, str(job_id))[1]
    [error] = json.loads(run(dsn, "jobs", "show", str(job_id), "--json")[1])["errors"]
    assert error["after_finish"]


def test_timeout_after_the_finish_is_stored(conn, dsn):
    async def handler(_, ctx):
        async with await psycopg.AsyncConnection.connect(dsn) as session:
            await ctx.finish(session)
        await asyncio.Event().wait()

    conn.execute("select mdm.set_job_kind(%s, %s)", [KIND, '{"handler_timeout": "2 seconds"}'])
    job_id = enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).done == 1
    assert Jobs().status(conn, job_id).error_after_finish.startswith(("HandlerTimeout", "CancelledError"))


def test_completion_that_is_rolled_back_has_no_late_error(conn, dsn, lines):
    def handler(_, ctx):
        with psycopg.connect(dsn) as session:
            ctx.finish(session)
            session.rollback()
        return True

    job_id = enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).failed == 1
    found = Jobs().status(conn, job_id)
    assert "was not committed" in found.last_error
    assert found.error_after_finish is None
    assert said(lines, "error_after_finish") == []


def test_job_is_done_although_the_login_may_not_store_the_reason(own_server, connect, lines):
    dsn = own_server.dsn()
    assert run(dsn, "migrate")[0] == 0
    conn = connect(dsn=dsn)
    make_kind(conn, KIND)
    conn.execute("revoke execute on function mdm.save_late_outcomes from mdm_worker")
    conn.execute("create role limited login in role mdm_worker")
    enqueue(conn, KIND)
    worker = psycopg.conninfo.make_conninfo(dsn, user="limited")
    assert drain(worker, finishing(worker, "session", lambda ctx: True, result=5)).done == 1
    assert len(said(lines, "error_after_finish")) == 1


@pytest.mark.parametrize("loss", ["result", "write", "error"])
@pytest.mark.parametrize("way", ["session", "chunk"])
@pytest.mark.parametrize("helper", ["call", "run_due", "eager"])
def test_helper_raises_the_reason(conn, dsn, helper, way, loss):
    afterwards, reason = LOSSES[loss]
    jobs = finishing(dsn, way, afterwards, result=5)
    with pytest.raises((RuntimeError, ValueError)) as raised, conn.transaction():
        if helper == "call":
            call(jobs[KIND], {}, FakeContext(conn))
        elif helper == "run_due":
            enqueue(conn, KIND)
            run_due(conn, jobs)
        else:
            with eager():
                finisher(Jobs(), dsn, way, afterwards, result=5).enqueue(conn)
    assert reason in str(raised.value)


def test_helper_that_raises_no_errors_stores_the_reason(conn, dsn):
    with conn.transaction():
        job_id = enqueue(conn, KIND)
        run_due(conn, finishing(dsn, "session", lambda ctx: True, result=5), raise_errors=False)
    found = Jobs().status(conn, job_id)
    assert found.status == "done"
    assert LOST_RESULT in found.error_after_finish


def test_parent_does_not_see_a_lost_result_as_a_failure(conn, dsn):
    jobs = Jobs()
    child = finisher(jobs, dsn, "session", lambda ctx: True, result=5)

    @jobs.handler
    def parent(ctx):
        with suppress(WaitFailed):
            return [ctx.wait("child", child.new())]

    with pytest.raises(RuntimeError, match=LOST_RESULT):
        call(parent, {}, FakeContext(conn))
    make_kind(conn, "parent")
    job_id = parent.enqueue(conn)
    assert drain(dsn, jobs).done == 2
    assert jobs.status(conn, job_id).result == [5]


def test_direct_call_returns_a_late_result(conn, dsn):
    assert finisher(Jobs(), dsn, "session", lambda ctx: 7).run() == 7


@pytest.mark.parametrize(("tries", "expected"), [(1, ("pending", 0)), (2, ("done", 1))])
def test_chunk_that_finishes_and_rolls_back_does_not_end_as_done(conn, dsn, tries, expected):
    def handler(_, ctx):
        for divisor in range(tries):
            with suppress(psycopg.errors.DivisionByZero), ctx.chunk() as chunk:
                chunk.connection.execute(INSERT)
                chunk.finish()
                chunk.connection.execute("select 1 / %s", [divisor])

    job_id = enqueue(conn, KIND)
    drain(dsn, {KIND: handler})
    assert (job(conn, job_id)["status"], value(conn, NOTED)) == expected
    if tries == 1:
        assert "was not committed" in job(conn, job_id)["last_error"]
