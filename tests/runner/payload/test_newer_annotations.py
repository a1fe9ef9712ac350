"""Python's newer annotations work alike in arguments, in a step's or child's `returns=`, and in a job's result."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any, Generic, NamedTuple, NotRequired, ReadOnly, TypedDict, TypeVar

import pytest

from factories.jobs import make_kind
from jobrunner import Jobs, PermanentError
from jobrunner.payload.encoding import dump
from jobrunner.testing import FakeContext, call, run_due

pytestmark = pytest.mark.filterwarnings("error")

PRICE = Decimal("9.90")
DAY = date(2100, 1, 31)
MISSING = sentinel("MISSING")
T = TypeVar("T")


class Fixed(TypedDict):
    price: ReadOnly[Decimal]
    day: "ReadOnly[NotRequired[date]]"  # noqa: UP037
    share: NotRequired[ReadOnly[float]]


class Days(TypedDict, extra_items=ReadOnly[date]):
    name: str


class MoreDays(Days):
    price: Decimal


class Extras[V](TypedDict, extra_items=V):
    name: str


class Quoted(TypedDict, extra_items="list[date]"):
    pass


class DayExtras(Extras[date]):
    pass


@dataclass
class Reply[V = date]:
    value: V


class PriceReply(Reply[Decimal]):
    pass


@dataclass
class Replies[V](Reply[list[V]]):
    last: V


class DayReplies(Replies[date]):
    pass


@dataclass
class Old(Generic[T]):  # noqa: UP046
    first: T


@dataclass
class Reused(Old[date], Generic[T]):  # noqa: UP046
    second: T


@dataclass
class Span[Start, End = Start]:
    start: Start
    end: End


class Tagged[V](NamedTuple):
    value: V


class TaggedDay(Tagged[date]):
    pass


@dataclass
class Change:
    price: Decimal | MISSING = MISSING
    day: date | MISSING | None = MISSING


type Many[V = date] = list[V]

CASES = [
    (Fixed, {"price": PRICE}),
    (Fixed, {"day": DAY, "price": PRICE}),
    (Days, {"due": DAY, "name": "2100-01-31"}),
    (MoreDays, {"due": DAY, "name": "a", "price": PRICE}),
    (Extras[Decimal], {"net": PRICE, "name": "9.90"}),
    (DayExtras, {"due": DAY, "name": "a"}),
    (Quoted, {"due": [DAY]}),
    (Reply, Reply(DAY)),
    (PriceReply, PriceReply(PRICE)),
    (DayReplies, DayReplies([DAY], DAY)),
    (Reused[Decimal], Reused(DAY, PRICE)),
    (Span[date], Span(DAY, DAY)),
    (TaggedDay, TaggedDay(DAY)),
    (Many, [DAY]),
    (date | MISSING, DAY),
    (date | Decimal | MISSING, PRICE),
    (Change, Change(PRICE, None)),
    (Change, Change(day=DAY)),
    (frozendict, frozendict(a=1)),
    (frozendict[int, date], frozendict({7: DAY})),
    (frozendict[date, frozendict[str, Decimal]], frozendict({DAY: frozendict(net=PRICE)})),
]


def kind_for(annotation, jobs=None):
    def echo(argument):
        return argument

    echo.__annotations__ = {"argument": annotation}
    return (Jobs() if jobs is None else jobs).handler(echo)


def delivered(kind, *arguments):
    return call(kind, json.loads(dump(kind.new(*arguments)["payload"])))


@pytest.mark.parametrize(("annotation", "sent"), CASES, ids=lambda _: "")
def test_argument_and_step_arrive_as_they_were_sent(annotation, sent):
    assert repr(delivered(kind_for(annotation), sent)) == repr(sent)
    assert repr(FakeContext().step("value", lambda: sent, returns=annotation)) == repr(sent)


@pytest.mark.parametrize(("annotation", "sent"), CASES, ids=lambda _: "")
def test_result_arrives_at_a_parent_and_is_stored_as_json(conn, annotation, sent):
    jobs, found = Jobs(), []
    echo = kind_for(annotation, jobs)

    @jobs.handler
    def parent(ctx):
        found.append(ctx.wait("echo", echo.new(sent), returns=annotation))
        return found[0]

    make_kind(conn, "echo")
    make_kind(conn, "parent")
    job_id = parent.enqueue(conn)
    with conn.transaction():
        run_due(conn, jobs)
    assert repr(found) == repr([sent])
    assert jobs.status(conn, job_id).result == json.loads(dump(sent))


@pytest.mark.parametrize(
    ("annotation", "sent", "received"),
    [
        (Mapping[str, int], frozendict(a=1), {"a": 1}),
        (Any, frozendict(a=1), {"a": 1}),
        (frozendict[str, float], {7: PRICE}, frozendict({"7": 9.9})),
        (Fixed, frozendict(price=PRICE, share=PRICE), {"price": PRICE, "share": 9.9}),
        (Extras[float], {"net": PRICE, "name": "a"}, {"net": 9.9, "name": "a"}),
        (float | MISSING, PRICE, 9.9),
    ],
)
def test_argument_is_converted_where_the_annotation_asks(annotation, sent, received):
    assert repr(delivered(kind_for(annotation), sent)) == repr(received)


def test_integer_keys_of_a_frozendict_need_their_annotation():
    with pytest.raises(TypeError, match="the integer keys of argument would arrive as text"):
        kind_for(frozendict).new(frozendict({7: 1}))


def test_sentinel_travels_only_as_a_default():
    @Jobs().handler
    def reschedule(day: date | MISSING = MISSING):
        return day

    assert delivered(reschedule, MISSING) is MISSING
    with pytest.raises(TypeError, match="MISSING is stored only as the default of a parameter or dataclass field"):
        kind_for(date | MISSING).new(MISSING)
    with pytest.raises(PermanentError, match="MISSING is stored only as the default"):
        FakeContext().step("day", lambda: [MISSING])


def test_error_does_not_quote_an_extra_key():
    with pytest.raises(PermanentError, match=r"the value\[\] is not a valid date"):
        FakeContext().step("days", lambda: {"name": "a", "ada@example.com": "soon"}, returns=Days)
