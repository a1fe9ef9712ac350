"""A step's value and a child's result keep their Decimals, and their integer and Decimal keys."""

import json
import warnings
from collections.abc import Hashable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum, IntEnum
from numbers import Number
from typing import Annotated, Any, Literal, LiteralString, NamedTuple, TypedDict
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from psycopg.types.json import Jsonb
from pydantic import BaseModel, ConfigDict, Field, RootModel, field_serializer, field_validator
from sqlalchemy import Column, Integer, Numeric
from sqlalchemy.orm import Session, declarative_base

from factories.jobs import call as sql_call
from factories.jobs import make_kind, value
from jobrunner import Jobs, PayloadWarning, PermanentError, Signal, WaitFailed
from jobrunner.errors import NumberAsText
from jobrunner.execution.outcome import places_in, to_json
from jobrunner.model.job import CURRENT_RUN
from jobrunner.payload.decoding import loads_as_jsonb
from jobrunner.payload.places import restored
from jobrunner.testing import FakeContext, call, run_due
from orms import engine_of
from runnerkit import drain

PRICE = Decimal("9.90")

type Row = dict[str, Any]


class Size(Enum):
    SMALL = "7"
    CHEAP = "9.90"


class Level(IntEnum):
    LOW = 1


class Partly(TypedDict):
    label: str


class Pair(NamedTuple):
    label: str
    anything: Any


@dataclass
class Holder:
    anything: Any
    share: float = 0.0


class Loose(BaseModel):
    model_config = ConfigDict(extra="allow", frozen=True)
    label: str = ""
    data: dict = Field(default={}, alias="Data")
    parts: list[Loose] = []


class Shouting(BaseModel):
    price: Any

    @field_validator("price")
    @classmethod
    def with_currency(cls, price):
        return f"EUR {price}"


class ForBrowsers(BaseModel):
    id: int
    price: Decimal

    @field_serializer("id", "price", when_used="json")
    def as_text(self, number):
        return f"{number:.0f}"


@dataclass
class Line:
    sku: str
    price: Decimal


class Quote(BaseModel):
    sku: str
    price: Decimal = Field(alias="unitPrice")


class Order(declarative_base()):
    __tablename__ = "purchase"
    id = Column(Integer, primary_key=True)
    total = Column(Numeric)


class Shop:
    def __init__(self, conn, dsn, how):
        self.jobs = Jobs(max_attempts=1)
        self.conn, self.dsn, self.how = conn, dsn, how

    def define(self, handler):
        kind = self.jobs.handler(handler)
        make_kind(self.conn, kind.job_kind, max_attempts=1)
        return kind

    def run(self, handler):
        self.job_id = self.define(handler).enqueue(self.conn)
        return self.go_on()

    def replay(self):
        sql_call(self.conn, "replay_job", job_id=self.job_id)
        return self.go_on()

    def go_on(self):
        if self.how == "runner":
            drain(self.dsn, dict(self.jobs))
        else:
            with self.conn.transaction():
                run_due(self.conn, self.jobs, raise_errors=False)
        return self.jobs.status(self.conn, self.job_id)


@pytest.fixture(params=["runner", "run_due"])
def shop(request, conn, dsn):
    return Shop(conn, dsn, request.param)


def saved(value, returns=None):
    return FakeContext().step("price", lambda: value, returns=returns)


@pytest.mark.parametrize(
    ("returned", "expected"),
    [
        *((each, each) for each in (PRICE, Decimal("0.00"), Decimal("-1E+3"), Decimal("NaN"), Decimal("-Infinity"))),
        *((each, each) for each in ({7: 12}, {-7: {8: PRICE}}, {PRICE: 1}, {"7": 1, 8: 2, PRICE: "9.90"})),
        ([{"shelf": "2", "price": Decimal(2)}, {"price": "2"}], [{"shelf": "2", "price": Decimal(2)}, {"price": "2"}]),
        ({"jobrunner.keys": [PRICE], "a": "1"}, {"jobrunner.keys": [PRICE], "a": "1"}),
        ((None, PRICE), [None, PRICE]),
        ({("z", PRICE), ("ü", Decimal(1))}, [["ü", Decimal(1)], ["z", PRICE]]),
        (frozendict({7: PRICE}), {7: PRICE}),
        ({Level.LOW: 1}, {1: 1}),
        ([Line("tea", PRICE)], [{"sku": "tea", "price": PRICE}]),
        (Quote(sku="tea", unitPrice=PRICE), {"sku": "tea", "unitPrice": PRICE}),
        (ForBrowsers(id=7, price=PRICE), {"id": "7", "price": "10"}),
        ([UUID(int=7), date(2100, 1, 2), Size.CHEAP], [str(UUID(int=7)), "2100-01-02", "9.90"]),
        ({True: 1, None: 2, 1.5: 3, 7: 4}, {"true": 1, "null": 2, "1.5": 3, 7: 4}),
    ],
    ids=lambda _: "",
)
def test_numbers_come_back_and_other_types_are_json(returned, expected):
    assert repr(saved(returned)) == repr(expected)


NUMBERS = st.integers(-20, 20) | st.decimals(-20, 20, places=1)
LEAVES = NUMBERS | NUMBERS.map(str) | st.none()
VALUES = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(st.tuples(NUMBERS | NUMBERS.map(str), inner), max_size=4, unique_by=lambda pair: str(pair[0])).map(
            dict
        )
    ),
    max_leaves=12,
)


@given(VALUES)
def test_numbers_survive_the_order_in_which_the_database_returns_keys(returned):
    text = to_json(returned, "the result")
    assert restored(loads_as_jsonb(text), loads_as_jsonb(json.dumps(places_in(text))), []) == returned


@pytest.mark.parametrize(
    ("returns", "returned", "expected"),
    [
        *((each, PRICE, PRICE) for each in (Decimal, Any, object, Number, Hashable, Decimal | str, Decimal | None)),
        *((each, PRICE, "9.90") for each in (str, LiteralString, str | None, str | float, Literal["9.90"])),
        (float, PRICE, 9.9),
        (int, Decimal(3), 3),
        (Size, PRICE, Size.CHEAP),
        *(
            (each, {"price": PRICE}, {"price": PRICE})
            for each in (dict, Row, Mapping, Mapping[str, Any], Annotated[Row, Field(min_length=1)], Row | list)
        ),
        (list[dict[str, str]], [{7: PRICE}], [{"7": "9.90"}]),
        (dict[str, Any], {7: {8: PRICE}}, {"7": {8: PRICE}}),
        (dict[int, Any], {7: 1, "8": 2}, {7: 1, 8: 2}),
        (dict[int | str, int], {7: 1, "8": 2}, {7: 1, "8": 2}),
        (dict[Hashable, int], {7: 1, PRICE: 2}, {7: 1, PRICE: 2}),
        (dict[Size, int], {7: 1, PRICE: 2}, {Size.SMALL: 1, Size.CHEAP: 2}),
        (dict[float, int], {PRICE: 2}, {9.9: 2}),
        (Partly, {"label": PRICE, 7: PRICE}, {"label": "9.90", "7": PRICE}),
        (Pair, (PRICE, PRICE), Pair("9.90", PRICE)),
        (Holder, Holder({7: PRICE}), Holder({7: PRICE})),
        (Quote, {"sku": PRICE, "unitPrice": PRICE}, Quote(sku="9.90", unitPrice=PRICE)),
        (
            Loose,
            {"label": PRICE, "Data": {7: PRICE}, "parts": [{"more": PRICE}]},
            Loose(label="9.90", Data={7: PRICE}, parts=[Loose(more=PRICE)]),
        ),
        (RootModel[list[Any]], [PRICE], RootModel[list[Any]]([PRICE])),
        (Shouting, {"price": PRICE}, Shouting(price="9.90")),
    ],
    ids=lambda _: "",
)
def test_returns_wins_at_every_depth_and_what_it_leaves_open_is_the_number(returns, returned, expected):
    assert repr(saved(returned, returns)) == repr(expected)


def test_fraction_is_not_cut_to_fit_an_integer():
    with pytest.raises(PermanentError, match="the value is not a valid int"):
        saved(PRICE, int)


def test_places_of_many_similar_rows_are_short_and_plain_json_has_none():
    assert places_in(to_json([Line("tea", PRICE)] * 10_000, "the rows")) == [{"price": ""}]
    assert places_in(to_json(dict.fromkeys(range(10_000), 1), "the stock")) == {"jobrunner.keys": ["#int"]}
    assert places_in(to_json({"7": "9.90"}, "the row")) is None


@pytest.mark.parametrize(("text", "tag"), [("on request", ""), ("007", ""), ("007", "#int"), ("7", "#later")])
def test_text_that_its_note_does_not_describe_stays_text(text, tag):
    assert restored(text, tag, []) == text


def test_error_without_a_text_is_named():
    class Huge:
        def model_dump(self, **options):
            raise MemoryError

    with pytest.raises(PermanentError, match=r"the value of step 'price' is not JSON: MemoryError$"):
        saved(Huge())


def test_later_run_gets_the_numbers_and_sql_sees_plain_json(shop):
    calls, stored = [], []

    def bill(ctx):
        debts = ctx.step("debts", lambda: calls.append(1) or {7: PRICE, 10: Decimal("0.00")})
        ctx.sleep("embargo", 0)
        stored[:] = [value(shop.conn, "select value from mdm.aa_job_step where name = 'debts'")]
        return [debts.get(7, 0) * 2, [customer for customer, debt in debts.items() if debt]]

    assert shop.run(bill).result == ["19.80", [7]]
    assert calls == [1]
    assert stored == [{"7": "9.90", "10": "0.00"}]


def returning(ctx):
    return {"price": PRICE, "a": "9.90", 10: 1, 7: 12}


async def passing_on(ctx):
    return await ctx.step("price", lambda: returning(ctx))


def finishing(ctx):
    with ctx.chunk() as chunk:
        chunk.finish(returning(ctx))


@pytest.mark.parametrize("child", [returning, passing_on, finishing])
def test_parent_gets_the_numbers_of_its_child(shop, child):
    quote = shop.define(child)

    def bill(ctx):
        found = ctx.wait("quote", quote.new())
        [typed] = ctx.wait("quotes", [quote.new()], returns=Mapping[str, Any])
        return [found["price"] * 2, found["a"] * 2, found[7], typed["price"] * 2, typed["7"]]

    assert shop.run(bill).result == ["19.80", "9.909.90", 12, "19.80", 12]
    with shop.conn.transaction():
        assert call(shop.jobs["bill"], {}, FakeContext(shop.conn)) == [PRICE * 2, "9.909.90", 12, PRICE * 2, 12]


def test_result_keeps_its_numbers_in_a_failed_wait_and_after_the_child_is_purged(shop):
    quote = shop.define(returning)

    def bill(ctx):
        try:
            ctx.wait("quote", [quote.new(), Signal("review")], timeout="1h")
        except WaitFailed as error:
            return error.outcomes[0].result["price"] * error.outcomes[0].result[7]

    shop.run(bill)
    shop.conn.execute("select mdm._delete_jobs(array(select id from mdm.aa_job where status = 'done'), 'old', null)")
    shop.conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")
    shop.conn.execute("select mdm._request_check(%s, null, clock_timestamp())", [shop.job_id])
    assert shop.go_on().result == "118.80"


def test_number_can_be_stored_passed_on_and_raised(shop):
    shop.conn.execute("create table purchase (id int primary key, total numeric, note jsonb)")
    shop.conn.execute("insert into purchase values (1, 5)")

    def charge(amount: Decimal, label: str, share: float, line: Line):
        return [amount * 2, label, share, line.price * 2]

    def decline(price):
        raise ValueError(price)

    def store(price):
        with Session(engine_of(shop.dsn)) as session, session.begin():
            session.get(Order, 1).total = price

    def bill(ctx):
        price = ctx.step("price", lambda: PRICE)
        ctx.step("store", lambda: store(price))
        ctx.write("insert into purchase values (2, %s, %s)", [price, Jsonb({"price": price})])
        try:
            ctx.step("decline", lambda: decline(price))
        except ValueError as error:
            declined = error.args[0]
        charged = ctx.wait("charge", child.new(price, price, price, Line("tea", price)))
        return [declined * 2, *charged]

    child = shop.define(charge)
    assert shop.run(bill).result == ["19.80", "19.80", "9.90", 9.9, "19.80"]
    rows = shop.conn.execute("select total, note from purchase order by id").fetchall()
    assert rows == [(PRICE, None), (PRICE, {"price": "9.90"})]


def test_step_that_runs_again_loses_the_places_of_its_old_value(shop):
    prices = [PRICE]

    def bill(ctx):
        price = ctx.step("price", lambda: prices[-1])
        ctx.sleep(f"embargo {len(prices)}", 0)
        if len(prices) == 1:
            raise PermanentError("the price is wrong")
        return price * 2

    assert "the price is wrong" in shop.run(bill).last_error
    shop.conn.execute("delete from mdm.aa_job_step where name = 'price'")
    prices.append("1")
    assert shop.replay().result == "11"


def handed_on(annotation, returned, pick=lambda found: found, returns=None, *, began_with_text=False):
    """Return the argument that a job gets stored for what `pick` takes from a step's value, and the warnings."""

    def child(argument): ...

    def parent(ctx):
        CURRENT_RUN.get().workflow.history.numbers.began_with_text = began_with_text
        return kind.new(pick(ctx.step("value", lambda: returned, returns=returns)))["payload"]

    child.__annotations__ = {"argument": annotation}
    jobs = Jobs()
    kind = jobs.handler(child)
    with warnings.catch_warnings(record=True, action="always", category=PayloadWarning) as caught:
        payload = call(jobs.handler(parent), {})
    return json.loads(to_json(payload, "the payload"))["argument"], [str(each.message) for each in caught]


def first(found):
    return next(iter(found))


@pytest.mark.parametrize(
    ("annotation", "returned", "pick", "stored"),
    [
        (str, PRICE, Decimal, "9.90"),
        (list[str | None], [PRICE], list, ["9.90"]),
        (float, PRICE, Decimal, 9.9),
        (dict[str, int], {7: 7, PRICE: 1}, dict, {"7": 7, "9.90": 1}),
        (str, {7: 12}, first, "7"),
        (list[Size], {7: 12}, list, ["7"]),
        (int, {7: 12}, first, 7),
        (Any, {7: 12}, first, 7),
    ],
)
def test_number_is_converted_for_a_child_without_a_warning(annotation, returned, pick, stored):
    assert handed_on(annotation, returned, pick) == (stored, [])


@pytest.mark.parametrize(
    ("annotation", "returned", "pick", "stored"),
    [
        (Any, PRICE, Decimal, "9.90"),
        (float, Decimal(1) / 3, Decimal, str(Decimal(1) / 3)),
        (list, [PRICE], list, ["9.90"]),
        (set, [PRICE], set, ["9.90"]),
        (Pair, PRICE, lambda price: Pair("a", price), ["a", "9.90"]),
        (Holder, PRICE, lambda price: Holder(price, price), {"anything": "9.90", "share": 9.9}),
        (dict, PRICE, lambda price: {price: 1}, {"9.90": 1}),
    ],
)
def test_decimal_goes_to_a_child_as_text_only_in_a_workflow_that_began_with_text(annotation, returned, pick, stored):
    with pytest.raises(TypeError, match="would arrive"):
        handed_on(annotation, returned, pick)
    argument, [warning] = handed_on(annotation, returned, pick, began_with_text=True)
    assert argument == stored
    assert "argument has a number from a step or child, which would arrive as text: annotate it" in warning


@pytest.mark.parametrize(
    ("returned", "pick", "returns"),
    [
        (PRICE, lambda price: price * 1, None),
        (PRICE, lambda price: [price, Decimal("9.90")], None),
        (PRICE, Decimal, Decimal),
        (PRICE, Decimal, Decimal | int),
        ({7: 12}, lambda stock: stock | {8: 1}, None),
        ({7: 12}, dict, dict[int, int]),
    ],
)
def test_other_numbers_are_still_refused_as_arguments(returned, pick, returns):
    with pytest.raises(NumberAsText):
        handed_on(Any, returned, pick, returns, began_with_text=True)


def test_refused_number_stops_the_job_even_if_it_catches_the_error(shop):
    def charge(amount): ...

    child = shop.define(charge)

    def bill(ctx):
        price = ctx.step("price", lambda: PRICE)
        with suppress(Exception):
            ctx.wait("charge", child.new(price * 2))

    assert "amount would arrive as text" in shop.run(bill).last_error
    assert value(shop.conn, "select mdm._needs_repair(%s)", shop.job_id)


@pytest.mark.parametrize("has_waited", [False, True])
@pytest.mark.parametrize("returned", [PRICE, {7: 12}])
def test_number_that_a_child_would_get_as_text_stops_its_parent_until_it_is_annotated(shop, returned, has_waited):
    def double(found):
        return (found.get(7, 0) if isinstance(found, dict) else found) * 2

    def bill(ctx):
        if has_waited:
            ctx.sleep("embargo", 0)
        return ctx.wait("double", child.new(ctx.step("value", lambda: returned)))

    child = shop.define(double)
    assert "would arrive as text: annotate it as" in shop.run(bill).last_error
    assert value(shop.conn, "select mdm._needs_repair(%s)", shop.job_id)

    double.__annotations__ = {"found": Decimal | dict[int, int]}
    shop.jobs = Jobs(max_attempts=1)
    child = shop.jobs.handler(double)
    shop.jobs.handler(bill)
    assert shop.replay().result == ("19.80" if returned == PRICE else 24)


@pytest.mark.filterwarnings("ignore::jobrunner.PayloadWarning")
@pytest.mark.parametrize("shop", ["runner"], indirect=True)
@pytest.mark.parametrize("began_with_text", [False, True])
def test_workflow_keeps_the_keys_with_which_it_began_also_in_its_threads(shop, began_with_text):
    def look_up(stock, sku, price):
        return [stock.get(sku, 0), sku, price]

    if not began_with_text:
        look_up.__annotations__ = {"stock": dict[int, int], "price": Decimal}

    def quote():
        return {7: PRICE}

    def bill(ctx):
        ctx.wait("upgrade", Signal("upgrade"))
        with ThreadPoolExecutor() as threads:
            stock = threads.submit(ctx.step, "stock", lambda: {7: 12}).result()
            [(sku, price)] = threads.submit(ctx.wait, "quote", quoting.new()).result().items()
        return ctx.wait("look up", child.new(stock, sku, price))

    child, quoting = shop.define(look_up), shop.define(quote)
    shop.run(bill)
    if began_with_text:
        shop.conn.execute("update mdm.aa_job_wait set note = note - 'numbers'")
    sql_call(shop.conn, "put_signal", key="upgrade", value=Jsonb(1))
    assert shop.go_on().result == [12, "7" if began_with_text else 7, "9.90"]
