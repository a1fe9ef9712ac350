"""What a handler returns after it has finished its job is its result, and its parent gets it."""

import functools
import json
import threading
from contextlib import contextmanager
from decimal import Decimal

import psycopg
import pytest

from factories.jobs import enqueue, make_job, make_kind, recover, shorten_ttl, status, value
from factories.runners import let_time_pass
from factories.waits import finish_before_result, resolve, return_late
from jobrunner import Jobs, WaitFailed
from jobrunner.cli.run.uninstalled import once_installed
from jobrunner.execution.early_finish.returns import may_return_value
from jobrunner.kinds import HANDLERS
from jobrunner.testing import FakeContext, call, eager, run_due
from runnerkit import drain, eventually, run, said, serving
from servers.pgbouncer import pgbouncer, through
from sessions import background

PENDING = "select count(*) from mdm.aa_job_pending_result"
WAYS = ["session", "chunk", "async"]


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, "child", redact=["token"])
    make_kind(conn, "parent")


def finish(ctx, dsn, way):
    if way == "chunk":
        with ctx.chunk() as chunk:
            chunk.finish()
    else:
        with psycopg.connect(dsn) as session:
            ctx.finish(session)


def family(dsn, way, afterwards, *, returns=None, key=None):
    jobs = Jobs()
    if way == "async":

        @jobs.handler
        async def child(ctx, token: str = ""):
            async with await psycopg.AsyncConnection.connect(dsn) as session:
                await ctx.finish(session)
            return afterwards()
    else:

        @jobs.handler
        def child(ctx, token: str = ""):
            finish(ctx, dsn, way)
            return afterwards()

    @jobs.handler
    def parent(ctx):
        try:
            return repr(ctx.wait("child", (child.options(key=key) if key else child).new(), returns=returns))
        except WaitFailed as error:
            return f"{error.outcomes[0].status}: {error.outcomes[0].error}"

    return jobs, parent


def result_of(conn, job_id):
    return Jobs().status(conn, job_id).result


@pytest.mark.parametrize("way", WAYS)
def test_parent_waits_for_the_return(conn, dsn, lines, way):
    may_return = threading.Event()
    jobs, parent = family(dsn, way, lambda: may_return.wait(60) and Decimal("9.90"), returns=Decimal)
    job_id = parent.enqueue(conn)
    with serving(dsn, jobs, concurrency=2):
        eventually(lambda: value(conn, PENDING))
        assert resolve(conn) == 0
        may_return.set()
        eventually(lambda: status(conn, job_id) == "done")
    assert result_of(conn, job_id) == "Decimal('9.90')"
    assert said(lines, "error_after_finish") == []


def test_parent_that_comes_between_the_commit_and_the_return_gets_the_result(conn, dsn):
    may_return = threading.Event()
    jobs, parent = family(dsn, "session", lambda: may_return.wait(60) and 7, key="shared")
    enqueue(conn, "child", idempotency_key="shared")
    with serving(dsn, jobs, concurrency=2):
        eventually(lambda: value(conn, PENDING))
        job_id = parent.enqueue(conn)
        eventually(lambda: value(conn, "select count(*) from mdm.aa_job_wait"))
        assert resolve(conn) == 0
        may_return.set()
        eventually(lambda: status(conn, job_id) == "done")
    assert result_of(conn, job_id) == "7"


@pytest.mark.parametrize(
    ("returned", "expected"),
    [
        (7, "7"),
        (None, "None"),
        ({7: Decimal("0.00")}, "{7: Decimal('0.00')}"),
        ("x" * 2**19, repr("x" * 2**19)),
        ("x" * 2**20, "no_result: the result has 1048578 bytes"),
        (object(), "no_result: the result is not JSON"),
    ],
    ids=["number", "nothing", "numbers", "large", "too large", "not JSON"],
)
@pytest.mark.parametrize("runs", ["drain", "run_due", "eager", "call"])
@pytest.mark.parametrize("way", ["session", "chunk"])
def test_runner_and_helpers_agree(conn, dsn, way, runs, returned, expected):
    if runs == "drain":
        jobs, parent = family(dsn, way, lambda: returned)
        job_id = parent.enqueue(conn)
        assert drain(dsn, jobs).done == 2
        found = result_of(conn, job_id)
    else:
        with conn.transaction():
            if runs == "eager":
                with eager():
                    found = result_of(conn, family(dsn, way, lambda: returned)[1].enqueue(conn))
            elif runs == "run_due":
                jobs, parent = family(dsn, way, lambda: returned)
                job_id = parent.enqueue(conn)
                run_due(conn, jobs)
                found = result_of(conn, job_id)
            else:
                found = call(family(dsn, way, lambda: returned)[1], {}, FakeContext(conn))
    assert found.startswith(expected)
    assert value(conn, PENDING) == 0


@pytest.mark.parametrize(
    ("returns", "expected"), [(None, "None"), (int | None, "None"), (int, "no_result: the handler failed")]
)
def test_wait_fails_for_a_lost_result_only_if_its_type_excludes_none(conn, dsn, returns, expected):
    jobs, parent = family(dsn, "session", lambda: 1 / 0, returns=returns)
    job_id = parent.enqueue(conn)
    assert drain(dsn, jobs).done == 2
    assert result_of(conn, job_id).startswith(expected)
    child = jobs.status(conn, value(conn, "select id from mdm.aa_job where job_kind = 'child'"))
    assert "before it returned" in child.result_error
    assert "ZeroDivisionError" in child.error_after_finish


@pytest.mark.slow
@pytest.mark.parametrize("way", ["session", "chunk"])
def test_handler_that_runs_on_gets_heartbeats(fresh_dsn, connect, way):
    conn = connect(dsn=fresh_dsn)
    may_return = threading.Event()
    shorten_ttl(conn, make_kind(conn, "child"), "3 seconds")
    job_id = enqueue(conn, "child")
    beats = set()

    def has_two_heartbeats():
        beats.add(value(conn, "select max(heartbeat_at) from mdm.aa_job_pending_result"))
        return len(beats - {None}) > 2

    with serving(fresh_dsn, {"child": family(fresh_dsn, way, lambda: may_return.wait(60))[0]["child"]}):
        eventually(has_two_heartbeats, 30)
        may_return.set()
    assert result_of(conn, job_id) is True


@pytest.mark.slow
def test_parent_goes_on_after_the_runner_has_died(conn, dsn, tmp_path):
    (tmp_path / "dying.py").write_text(
        "import os\n"
        "def child(job, ctx):\n"
        "    with ctx.chunk() as chunk:\n"
        "        chunk.finish()\n"
        "    return os._exit(9)\n"
        "HANDLERS = {'child': child}\n"
    )
    jobs, parent = family(dsn, "chunk", lambda: 7, returns=int)
    job_id = parent.enqueue(conn)
    drain(dsn, {"parent": jobs["parent"]})
    assert run(dsn, "--handlers", "dying", "--drain", PYTHONPATH=str(tmp_path))[0] == 9
    recover(conn)
    assert resolve(conn) == 0
    let_time_pass(conn, 3600)
    recover(conn)
    assert drain(dsn, jobs).done == 1
    assert result_of(conn, job_id).startswith("no_result: its runner vanished")


@pytest.mark.parametrize("client", ["python", pytest.param("command", marks=pytest.mark.slow)])
def test_client_that_waits_gets_the_result(conn, dsn, connect, client):
    job = make_job(conn, "running", "child")
    finish_before_result(conn, job)
    assert Jobs().status(conn, job["id"]).result is None
    assert Jobs().status(conn, job["id"], wait=0.05).status == "done"
    assert "its handler has yet to return" in value(conn, "select detail from mdm.explain_job(%s)", job["id"])
    producer = connect(role="mdm_producer")
    if client == "python":
        waiting = background(lambda: Jobs().status(producer, job["id"], wait=60).result)
    else:
        command = ("jobs", "show", str(job["id"]), "--wait", "60s", "--json")
        waiting = background(lambda: json.loads(run(dsn, *command)[1])["result"])
    asking = (
        "select count(*) from pg_stat_activity where pid <> pg_backend_pid() and query ~ 'is_result_pending\\((a|p)'"
    )
    eventually(lambda: value(conn, asking))
    return_late(conn, job, result=7)
    assert waiting.result(60) == 7


def test_result_is_redacted_like_any_other(conn, dsn):
    job_id = enqueue(conn, "child")
    drain(dsn, family(dsn, "session", lambda: {"token": "hunter22"})[0])
    assert result_of(conn, job_id) == {"token": "hunter22"}
    assert value(conn, "select result from mdm.show_job(%s)", job_id) == {"token": "[redacted]"}


def test_result_that_the_database_refuses_does_not_take_others_along(conn, dsn):
    conn.execute("alter table mdm.aa_job_step add constraint unlucky check (value <> '13')")
    try:
        numbers = iter([12, 13, 14])
        together = threading.Barrier(3)

        def afterwards():
            together.wait(60)
            return next(numbers)

        job_ids = [enqueue(conn, "child") for _ in range(3)]
        assert drain(dsn, family(dsn, "chunk", afterwards)[0], concurrency=3).done == 3
    finally:
        conn.execute("alter table mdm.aa_job_step drop constraint unlucky")
    found = [Jobs().status(conn, job_id) for job_id in job_ids]
    assert {each.result for each in found} == {12, None, 14}
    [error] = [each.result_error for each in found if each.result_error]
    assert "the database cannot store the result" in error


def test_result_follows_a_completion_in_plain_sql(conn, dsn):
    def handler(job, ctx):
        with psycopg.connect(dsn) as session:
            session.execute("select mdm.finish_job(%s, %s)", [job.id, job.lease_no])
        return 7

    job_id = enqueue(conn, "child")
    assert drain(dsn, {"child": handler}).done == 1
    assert result_of(conn, job_id) == 7


def wrapping(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return [function(*args, **kwargs)]

    return wrapper


@contextmanager
def surrounding():
    yield


def of_object(function):
    class Handler:
        def __call__(self, job, ctx):
            function(job, ctx)

    return Handler()


def of_kind(function):
    jobs = Jobs()

    @jobs.around
    def hook(job, ctx):
        yield
        return "ignored"

    return jobs.handler(function).handler()


@pytest.mark.parametrize("way", ["session", "chunk"])
@pytest.mark.parametrize(
    ("build", "expected"),
    [
        (of_kind, None),
        (functools.partial, None),
        (of_object, None),
        (lambda function: of_object(function).__call__, None),
        (lambda function: of_kind(surrounding()(function)), None),
        (wrapping, [None]),
        (lambda function: of_kind(wrapping(function)), [None]),
        (lambda function: wrapping(of_kind(function)), [None]),
        (lambda function: functools.partial(surrounding()(wrapping(function))), [None]),
    ],
    ids=["kind", "partial", "object", "method", "context", "decorator", "in a kind", "around a kind", "nested"],
)
def test_result_is_pending_only_if_one_can_follow(conn, dsn, way, build, expected):
    seen = []

    def child(job, ctx):
        finish(ctx, dsn, way)
        seen.append(value(conn, "select mdm.is_result_pending(%s)", job.id))

    job_id = enqueue(conn, "child")
    drain(dsn, {"child": build(child)})
    assert seen == [expected is not None]
    assert result_of(conn, job_id) == expected


def test_built_in_kinds_expect_no_result(dsn):
    handlers = [once_installed(handler, kind, dsn) for kind, handler in HANDLERS.items()]
    assert not any(map(may_return_value, handlers))


def test_code_that_cannot_be_read_may_return_a_value():
    class Compiled:
        __code__ = (lambda: None).__code__
        __call__ = dict

    assert all(map(may_return_value, [Compiled(), print, dict, functools.cache(lambda job, ctx: None)]))


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_parent_gets_the_result_behind_a_pooler(conn, dsn, pg_server, way):
    with pgbouncer(pg_server.server) as port:
        jobs, parent = family(through(dsn, port), way, lambda: 7, returns=int)
        job_id = parent.enqueue(conn)
        assert drain(through(dsn, port), jobs, pooler=True).done == 2
    assert result_of(conn, job_id) == "7"


@pytest.mark.parametrize("sort", ["def", "async def"])
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("pass", False),
        ("if a: return\n b()", False),
        ("with a, b:\n  if a: return None\n  b()", False),
        ("try: a()\n except OSError: return\n finally: b()", False),
        ("for each in a:\n  if each: return", False),
        ("def inner(): return 1\n inner()", False),
        ("return 0", True),
        ("return 'None'", True),
        ("return a or None", True),
        ("return b if a else None", True),
        ("with a:\n  return b", True),
        ("try: return a\n finally: b = None", True),
    ],
)
def test_code_shows_whether_a_result_can_follow(sort, body, expected):
    names = {}
    exec(f"{sort} handler(a, b):\n {body}", names)
    assert may_return_value(names["handler"]) is expected
    assert may_return_value(functools.partial(names["handler"])) is expected
