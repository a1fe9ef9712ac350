"""No log record shows a value that its job's kind redacts, wherever the job has got it from."""

import asyncio
import json
import threading
from contextlib import suppress
from dataclasses import dataclass
from traceback import walk_tb
from urllib.parse import quote

import pytest

from factories.jobs import enqueue, make_kind, rows
from jobrunner import Context, Jobs, RateLimited, Signal, Snooze
from jobrunner.errors import JobrunnerError
from jobrunner.process import logs
from jobrunner.util.secret_values import Secrets
from runnerkit import drain, logged

TOKEN = "s3cret/" + "töken"


def record_of(lines, event):
    return next(each for each in lines.records if each.msg == event)


def quotes(token):
    raise ValueError(f"refused {token}")


def quotes_in_url(token):
    raise ValueError(f"refused {quote(token, safe='')}")


def has_cause(token):
    raise RuntimeError("no luck") from ValueError(f"refused {token}")


def has_context(token):
    try:
        quotes(token)
    finally:
        raise RuntimeError("no luck")


def has_note(token):
    error = RuntimeError("no luck")
    error.add_note(f"refused {token}")
    raise error


def is_in_group(token):
    raise ExceptionGroup("calls", [KeyError("a"), ExceptionGroup("inner", [ValueError(f"refused {token}")])])


def snoozes(token):
    raise Snooze(3600, f"refused {token}")


def is_rate_limited(token):
    raise RateLimited(3600, f"refused {token}")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    "body", [quotes, quotes_in_url, has_cause, has_context, has_note, is_in_group, snoozes, is_rate_limited]
)
def test_error_is_logged_without_the_secret(conn, dsn, lines, body, is_async):
    def plain(token: str):
        body(token)

    async def awaited(token: str):
        body(token)

    jobs = Jobs()
    jobs.handler(name="call")(awaited if is_async else plain)
    make_kind(conn, "call", redact=["token"], max_attempts=1)
    enqueue(conn, "call", payload={"token": TOKEN})
    drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert "refused [redacted]" in logged(lines)


def test_lines_of_a_value_are_hidden_in_an_exception_group(conn, dsn, lines):
    jobs = Jobs()

    @jobs.handler
    def call(token: str):
        is_in_group(token)

    make_kind(conn, "call", redact=["token"], max_attempts=1)
    job_id = enqueue(conn, "call", payload={"token": "BEGIN\ns3cret\nEND\n"})
    drain(dsn, jobs)
    for text in (logged(lines), str(rows(conn, "select * from mdm.show_job(%s)", job_id))):
        assert "s3cret" not in text
        assert "refused [redacted]" in text


@pytest.mark.parametrize("source", ["context", "large payload", "step", "earlier step", "signal", "child"])
def test_secret_is_hidden_wherever_it_came_from(conn, dsn, lines, source):
    jobs = Jobs()

    @jobs.handler
    def log_in():
        return {"token": TOKEN}

    @jobs.handler(redact=["token"])  # the stored kind lacks the key, as it does just before a deployment registers it
    def call(ctx: Context, **payload):
        if "step" in source:
            ctx.step("login", lambda: {"Token": TOKEN})
        if source == "earlier step" and not lines.text.count("job_released"):
            raise Snooze(0, "once")
        if source == "signal":
            ctx.wait("code", Signal("code"))
        if source == "child":
            ctx.wait("login", log_in.new())
        quotes(TOKEN)

    make_kind(conn, "log_in")
    make_kind(conn, "call", max_attempts=1)
    payload = {"token": TOKEN, "filler": "x" * 2**20} if source == "large payload" else {}
    enqueue(conn, "call", payload=payload, context={"token": TOKEN} if source == "context" else None)
    jobs.signal(conn, "code", {"token": TOKEN})
    drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert record_of(lines, "job_dead").fields["error"] == "ValueError: refused [redacted]"


def test_error_without_a_secret_in_its_messages_keeps_its_exc_info(conn, dsn, lines):
    jobs = Jobs()

    @jobs.handler
    def call(token: list):
        try:
            quotes(token)
        except ValueError:
            raise KeyError("missing") from None

    make_kind(conn, "call", redact=["token"], max_attempts=1)
    enqueue(conn, "call", payload={"token": ["call", "line", "KeyError", *range(1000)]})  # all are in its traceback
    drain(dsn, jobs)
    assert repr(record_of(lines, "job_dead").exc_info[1]) == "KeyError('missing')"


def test_database_error_is_logged_without_its_details(conn, dsn, lines):
    jobs = Jobs()

    @jobs.handler
    def call(ctx: Context, token: str):
        ctx.write("insert into tokens values (%s)", [token.encode()])

    conn.execute("create table tokens (token bytea constraint empty check (token = '')); grant all on tokens to public")
    make_kind(conn, "call", redact=["token"], max_attempts=1)
    enqueue(conn, "call", payload={"token": TOKEN})
    drain(dsn, jobs)
    assert TOKEN.encode().hex() not in logged(lines)
    assert 'violates check constraint "empty"' in record_of(lines, "job_dead").fields["error"]


def test_error_after_the_finish_and_reason_for_a_dropped_result_are_hidden(conn, dsn, lines):
    jobs = Jobs()

    class Unreadable(dict):
        def items(self):
            quotes(TOKEN)

    @jobs.handler
    def late(ctx: Context, token: str):
        with ctx.chunk() as chunk:
            chunk.finish()
        quotes(token)

    @jobs.handler
    def dropped(token: str):
        return Unreadable(a=1)

    for kind in jobs:
        make_kind(conn, kind, redact=["token"])
        enqueue(conn, kind, payload={"token": TOKEN})
    drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert "refused [redacted]" in record_of(lines, "error_after_finish").fields["error"]
    assert "refused [redacted]" in record_of(lines, "result_dropped").fields["reason"]


@dataclass
class Push:
    token: str


@pytest.mark.parametrize("is_async", [False, True])
def test_bulk_call_is_split_without_showing_secrets(conn, dsn, lines, is_async):
    def plain(ctx, pushes):
        quotes(json.dumps([each.token for each in pushes]))

    async def awaited(ctx, pushes):
        plain(ctx, pushes)

    jobs = Jobs()
    jobs.bulk(Push, size=2, name="push")(awaited if is_async else plain)
    make_kind(conn, "push", redact=["token"], max_attempts=1)
    for number in range(2):
        enqueue(conn, "push", payload={"token": f"s3cret-{number}"})
    drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert record_of(lines, "call_split").fields["error"] == 'ValueError: refused ["[redacted]", "[redacted]"]'
    assert record_of(lines, "job_dead").fields["error"] == 'ValueError: refused ["[redacted]"]'


def variables_in(error):
    """Return what an error tracker finds in the frames of an exception and of its causes."""
    own = [dict(frame.f_locals) for frame, _ in walk_tb(error.__traceback__)]
    return own + (variables_in(error.__context__) if error.__context__ else [])


@pytest.mark.parametrize("how", ["plain", "async", "item of a bulk call", "caught refusal"])
def test_logged_exception_has_no_variables_in_its_frames(conn, dsn, lines, how):
    jobs = Jobs()

    def charge(token):
        raise TimeoutError("the bank is silent")

    async def awaited(token):
        charge(token)

    def bulk(ctx, pushes):
        try:
            charge(pushes[0].token)
        except TimeoutError as error:
            ctx.fail(pushes[0], error)

    def catching(ctx: Context, token):
        for _ in range(2):
            with suppress(Exception):
                ctx.step("twice", lambda: 1)

    if how == "item of a bulk call":
        jobs.bulk(Push, size=2, name="call")(bulk)
    else:
        jobs.handler(name="call")({"plain": charge, "async": awaited, "caught refusal": catching}[how])
    make_kind(conn, "call", redact=["token"], max_attempts=1)
    enqueue(conn, "call", payload={"token": TOKEN})
    drain(dsn, jobs)
    variables = variables_in(record_of(lines, "job_dead").exc_info[1])
    assert variables
    assert not any(variables)


def test_small_numbers_in_a_redacted_object_leave_the_error_whole(conn, dsn, lines):
    jobs = Jobs()

    @jobs.handler
    def call(customer: dict):
        json.loads("<html>")

    make_kind(conn, "call", redact=["customer"], max_attempts=1)
    job_id = enqueue(conn, "call", payload={"customer": {"visits": 0, "tiers": [0, 1]}})
    drain(dsn, jobs)
    expected = "JSONDecodeError: Expecting value: line 1 column 1 (char 0)"
    assert record_of(lines, "job_dead").fields["error"] == expected
    assert isinstance(record_of(lines, "job_dead").exc_info[1], json.JSONDecodeError)
    assert rows(conn, "select last_error from mdm.aa_job where id = %s", job_id) == [{"last_error": expected}]


def test_short_name_in_a_redacted_object_takes_the_exc_info(conn, dsn, lines):
    jobs = Jobs()

    @jobs.handler
    def call(customer: dict):
        quotes(customer["name"])

    make_kind(conn, "call", redact=["customer"], max_attempts=1)
    enqueue(conn, "call", payload={"customer": {"name": "李明"}})
    drain(dsn, jobs)
    assert "李明" not in logged(lines)


@pytest.mark.parametrize("how", ["connection", "write"])
def test_warning_of_the_server_is_logged_without_the_secret(conn, dsn, lines, how):
    jobs = Jobs()

    @jobs.handler
    def call(ctx: Context, token: str):
        (ctx.write if how == "write" else ctx.connection().execute)("select public.warn(%s)", [token])

    conn.execute("""create function warn(t text) returns void language plpgsql
        as $$ begin raise warning using message = 'odd ' || t, detail = t, hint = t; end $$""")
    make_kind(conn, "call", redact=["token"])
    enqueue(conn, "call", payload={"token": TOKEN})
    drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert record_of(lines, "server_warning").fields["message"] == "odd [redacted]"


def test_death_of_a_handlers_thread_is_logged_without_the_secret(conn, dsn, lines, monkeypatch):
    monkeypatch.setattr(threading, "excepthook", logs.log_death)  # as the command does
    jobs = Jobs()

    @jobs.handler
    def call(token: str):
        thread = threading.Thread(target=quotes, args=[token])
        thread.start()
        thread.join()

    make_kind(conn, "call", redact=["token"])
    enqueue(conn, "call", payload={"token": TOKEN})
    drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert record_of(lines, "thread_died").fields["traceback"].endswith("ValueError: refused [redacted]")


def test_end_of_a_lifespan_hook_is_reported_without_the_secret(conn, dsn, lines):
    jobs = Jobs()
    tokens = asyncio.Queue()
    closed = asyncio.Event()

    async def send():
        quotes(await tokens.get())

    @jobs.lifespan
    async def client():
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(send())
                yield
        finally:
            closed.set()

    @jobs.handler
    async def call(token: str):
        tokens.put_nowait(token)
        await closed.wait()

    make_kind(conn, "call", redact=["token"])
    enqueue(conn, "call", payload={"token": TOKEN})
    with pytest.raises(JobrunnerError, match=r"ValueError: refused \[redacted\]$"):
        drain(dsn, jobs)
    assert "s3cret" not in logged(lines)
    assert record_of(lines, "lifespan_failed").fields["error"].endswith("ValueError: refused [redacted]")


def test_payload_that_arrives_after_a_search_is_hidden_too():
    secrets = Secrets(["token"], [None, '{"token": "of the context"}'])
    assert secrets.remove_from("a s3cret") == "a s3cret"
    secrets.set_payload('{"token": "s3cret"}')
    assert secrets.remove_from("a s3cret") == "a [redacted]"


def test_secret_of_one_job_does_not_break_that_of_another():
    parts = [Secrets(["token"], [json.dumps({"token": each})]) for each in ("Anna", "Anna Maria")]
    assert Secrets.union(parts).remove_from("for Anna Maria") == "for [redacted]"
