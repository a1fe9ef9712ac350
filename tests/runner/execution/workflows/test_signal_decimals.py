"""A signal's value keeps its Decimals, however it is sent, stored, corrected and received."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import psycopg
import pytest
from psycopg.types.json import Jsonb
from pydantic import BaseModel, HttpUrl
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from factories.jobs import call as sql_call
from factories.jobs import make_kind, value
from factories.waits import resolve, send
from jobrunner import Jobs, Signal
from jobrunner.testing import FakeContext, call, run_due
from orms import url_of
from runnerkit import drain

PRICE = Decimal("9.90")
LINK = "https://example.org/"
SENT = {"amount": PRICE, "order": "12", "lines": [{7: Decimal("0.00")}], "taxes": {Decimal("0.19"): 1}}
RECEIVED = {"amount": PRICE, "order": "12", "lines": [{"7": Decimal("0.00")}], "taxes": {Decimal("0.19"): 1}}
jobs = Jobs(max_attempts=1)
received = []


@dataclass
class Payment:
    amount: Decimal


class Receipt(BaseModel):
    amount: Decimal
    links: set[HttpUrl]


@jobs.handler
def book(ctx):
    received.append(ctx.wait("paid", Signal("paid")))


@jobs.handler
async def book_async(ctx):
    received.append(await ctx.wait("paid", Signal("paid")))


@pytest.fixture(autouse=True)
def nothing_received():
    received.clear()


@pytest.fixture
def waiting(conn, dsn):
    make_kind(conn, "book")
    job_id = book.enqueue(conn)
    run(conn)
    return job_id


def run(conn):
    with conn.transaction():
        run_due(conn, {"book": jobs["book"]})


def purge_signals(conn):
    conn.execute("update mdm.aa_job_signal set expires_at = now()")
    assert value(conn, "select mdm._purge_signals(10)") == 1


@pytest.mark.parametrize("kind", [book, book_async], ids=["plain", "async"])
@pytest.mark.parametrize("how", ["runner", "run_due", "run", "call"])
def test_wait_returns_the_decimals_and_integer_keys_as_text(conn, dsn, connect, kind, how):
    producer = connect("mdm_producer")
    make_kind(conn, kind.job_kind)
    kind.enqueue(producer)
    jobs.signal(producer, "paid", SENT)
    handlers = {kind.job_kind: jobs[kind.job_kind]}
    if how == "runner":
        drain(dsn, handlers)
    elif how == "run_due":
        with conn.transaction():
            run_due(conn, handlers)
    else:
        direct = Jobs(connection=lambda: producer).handler(kind.__wrapped__)
        answer = direct.run() if how == "run" else call(kind, {}, FakeContext(signals={"paid": SENT}))
        if kind is book_async:
            asyncio.run(answer)
    assert received == [RECEIVED]


@pytest.mark.parametrize(
    ("sent", "returns", "expected"),
    [
        (PRICE, None, PRICE),
        ("9.90", None, "9.90"),
        (Payment(PRICE), None, {"amount": PRICE}),
        (Receipt(amount=PRICE, links={LINK}), None, {"amount": PRICE, "links": [LINK]}),
        ({"amount": PRICE}, Payment, Payment(PRICE)),
        ({"amount": PRICE}, dict[str, str], {"amount": "9.90"}),
        ({"amount": PRICE}, dict[str, Any], {"amount": PRICE}),
        ({7: PRICE}, dict[int, Decimal], {7: PRICE}),
        ({7: 12}, None, {"7": 12}),
        (PRICE, str, "9.90"),
    ],
)
def test_returns_decides_the_type(sent, returns, expected):
    assert FakeContext(signals={"paid": sent}).wait("paid", Signal("paid"), returns=returns) == expected


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_asynchronous_session_sends_decimals(conn, dsn, waiting, driver):
    async def pay():
        engine = create_async_engine(url_of(dsn, driver))
        async with AsyncSession(engine) as session, session.begin():
            await jobs.signal(session, "paid", SENT, to=waiting)
        await engine.dispose()

    asyncio.run(pay())
    run(conn)
    assert received == [RECEIVED]


def test_login_that_may_call_only_send_signal_sends_decimals(conn, connect, waiting):
    sender = connect()
    with sender.transaction():
        sender.execute("create role test_signal_sender; grant usage on schema mdm to test_signal_sender")
        sender.execute("grant execute on function mdm.send_signal to test_signal_sender")
        sender.execute("set role test_signal_sender")
        with pytest.raises(psycopg.errors.InsufficientPrivilege), sender.transaction():
            sql_call(sender, "put_signal", key="paid")
        assert jobs.signal(sender, "paid", SENT)
        sender.execute("reset role; drop owned by test_signal_sender; drop role test_signal_sender")
    run(conn)
    assert received == [RECEIVED]


@pytest.mark.parametrize("options", [{}, {"to": 2**60}], ids=["stored", "for no job"])
def test_next_signal_of_the_transaction_keeps_its_text(conn, waiting, options):
    with conn.transaction():
        jobs.signal(conn, "other", PRICE, **options)
        send(conn, "paid", "12")
    run(conn)
    assert received == ["12"]


def test_repeat_does_not_change_the_type_of_the_first_value(conn, waiting):
    jobs.signal(conn, "paid", "12")
    assert not jobs.signal(conn, "paid", PRICE)
    run(conn)
    assert received == ["12"]


def test_decimals_outlast_the_purge_of_their_signal(conn, waiting):
    jobs.signal(conn, "paid", SENT)
    purge_signals(conn)
    run(conn)
    assert received == [RECEIVED]


def test_largest_value_may_be_full_of_decimals(conn, waiting):
    sent = [Decimal(1), 0] * 8000
    jobs.signal(conn, "paid", sent)
    run(conn)
    assert received == [sent]


@pytest.mark.parametrize("state", ["open", "closed", "purged"])
@pytest.mark.parametrize(
    ("first", "correction", "by_operator", "expected"),
    [
        ("12", PRICE, False, PRICE),
        (PRICE, "12", False, "12"),
        ({"amount": PRICE}, {"amount": "19.90", "order": "12"}, True, {"amount": Decimal("19.90"), "order": "12"}),
        (PRICE, "unknown", True, "unknown"),
    ],
)
def test_correction_has_its_own_types_unless_it_cannot_name_them(
    conn, waiting, state, first, correction, by_operator, expected
):
    jobs.signal(conn, "paid", first)
    if state != "open":
        resolve(conn)
    if state == "purged":
        purge_signals(conn)
    if by_operator:
        sql_call(conn, "put_signal", key="paid", value=Jsonb(correction), options=Jsonb({"replace": True}))
    else:
        jobs.signal(conn, "paid", correction, replace=True)
    run(conn)
    assert received == [expected]
