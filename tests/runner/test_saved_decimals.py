"""A Decimal from a step or child comes back as text. Computing with it stops the job, and all other uses work."""

import copy
import json
import pickle
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
from pydantic import BaseModel, Field
from sqlalchemy import Column, Integer, Numeric
from sqlalchemy.orm import Session, declarative_base

from factories.jobs import call as sql_call
from factories.jobs import make_kind, value
from jobrunner import Jobs, PermanentError, Signal, WaitFailed
from jobrunner.errors import NumberAsText
from jobrunner.execution.outcome import places_in, to_json
from jobrunner.testing import FakeContext, call, run_due
from orms import engine_of
from runnerkit import drain

PRICE = Decimal("9.90")
STOPPED = "returned a Decimal as text"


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
    "compute",
    [
        lambda price: price * 2,
        lambda price: 2 * price,
        lambda price: Decimal(2) * price,
        lambda price: price + price,
        lambda price: price > "10",
        lambda price: "10" <= price,  # noqa: SIM300
        lambda price: price >= 10,
        lambda price: sorted([price, price]),
        lambda price: copy.deepcopy([price])[0] * 2,
    ],
)
def test_computing_is_refused(compute):
    with pytest.raises(NumberAsText, match=f"step 'price' {STOPPED}"):
        compute(saved(PRICE))


def test_other_uses_get_the_text():
    price = saved(PRICE)
    assert price == "9.90"
    assert price not in (None, "", 0, PRICE)
    assert {"9.90": "found"}[price] == "found"
    assert ("EUR " + price, price + " EUR", f"{price:>5}") == ("EUR 9.90", "9.90 EUR", " 9.90")
    assert (json.dumps(price), repr(price)) == ('"9.90"', "'9.90'")
    assert (Decimal(price) * 2, float(price)) == (Decimal("19.80"), 9.9)
    assert Quote(sku="tea", unitPrice=price).price == PRICE
    assert type(str(price)) is type(pickle.loads(pickle.dumps(price))) is str
    assert b"jobrunner" not in pickle.dumps({"price": price})


@pytest.mark.parametrize(
    ("value", "pick"),
    [
        ({"a": {"b": PRICE}}, lambda found: found["a"]["b"]),
        ({7: PRICE, 8: None}, lambda found: found["7"]),
        ((None, PRICE), lambda found: found[1]),
        ({PRICE}, lambda found: found[0]),
        ([Line("tea", PRICE)], lambda found: found[0]["price"]),
        (Quote(sku="tea", unitPrice=PRICE), lambda found: found["unitPrice"]),
        (Decimal("-1E+3"), lambda found: found),
    ],
)
def test_decimal_is_found_wherever_it_is(value, pick):
    with pytest.raises(NumberAsText):
        pick(saved(value)) * 2


def test_database_may_compare_a_column_with_the_text():
    price = saved(PRICE)
    assert str(price <= Order.total) == str(Order.total >= "9.90")


def test_equal_texts_beside_a_decimal_stay_plain():
    rows = saved([{"shelf": "2", "price": Decimal(1)}, {"shelf": "1", "price": Decimal(2)}])
    assert [row["price"] for row in sorted(rows, key=lambda row: row["shelf"])] == ["2", "1"]


def test_only_a_type_that_names_the_value_lifts_the_guard():
    assert saved(PRICE, Decimal) * 2 == Decimal("19.80")
    assert saved({"price": PRICE}, dict[str, str])["price"] * 2 == "9.909.90"
    for loose in (dict, dict[str, Any], dict | None):
        with pytest.raises(NumberAsText):
            saved({"price": PRICE}, loose)["price"] * 2


def test_places_of_many_similar_rows_are_short():
    assert places_in(to_json([Line("tea", PRICE)] * 10_000, "the rows")) == [{"price": ""}]


def test_error_without_a_text_is_named():
    class Huge:
        def model_dump(self, **options):
            raise MemoryError

    with pytest.raises(PermanentError, match=r"the value of step 'price' is not JSON: MemoryError$"):
        saved(Huge())


@pytest.mark.parametrize("after_wait", [False, True])
def test_job_stops_even_if_it_catches_the_error_and_goes_on_with_a_type(shop, after_wait):
    types, calls = [None], []

    def bill(ctx):
        price = ctx.step("price", lambda: calls.append(1) or PRICE, returns=types[-1])
        if after_wait:
            ctx.sleep("embargo", 0)
        with suppress(Exception):
            return price * 2

    assert f"step 'price' {STOPPED}" in shop.run(bill).last_error
    assert value(shop.conn, "select mdm._needs_repair(%s)", shop.job_id)
    types.append(Decimal)
    assert shop.replay().result == "19.80"
    assert calls == [1]


def returning(ctx):
    return {"price": PRICE, "a": "9.90"}


async def passing_on(ctx):
    return await ctx.step("price", lambda: returning(ctx))


def finishing(ctx):
    with ctx.chunk() as chunk:
        chunk.finish(returning(ctx))


@pytest.mark.parametrize("child", [returning, passing_on, finishing])
def test_result_of_a_child_is_guarded(shop, child):
    quote = shop.define(child)
    types = [None]

    def bill(ctx):
        found = ctx.wait("quote", quote.new(), returns=types[-1])
        assert found["a"] * 1
        return found["price"] * 2

    assert f"wait 'quote' {STOPPED}" in shop.run(bill).last_error
    with pytest.raises(NumberAsText, match="wait 'quote'"), shop.conn.transaction():
        call(shop.jobs["bill"], {}, FakeContext(shop.conn))
    types.append(dict[str, Decimal])
    assert shop.replay().result == "19.80"


def test_result_stays_guarded_in_a_failed_wait_and_after_the_child_is_purged(shop):
    quote = shop.define(returning)

    def bill(ctx):
        try:
            ctx.wait("quote", [quote.new(), Signal("review")], timeout="1h")
        except WaitFailed as error:
            return error.outcomes[0].result["price"] * 2

    shop.run(bill)
    shop.conn.execute("select mdm._delete_jobs(array(select id from mdm.aa_job where status = 'done'), 'old', null)")
    shop.conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")
    shop.conn.execute("select mdm._request_check(%s, null, clock_timestamp())", [shop.job_id])
    assert f"wait 'quote' {STOPPED}" in shop.go_on().last_error


def test_text_can_be_stored_passed_on_and_raised(shop):
    shop.conn.execute("create table purchase (id int primary key, total numeric); insert into purchase values (1, 5)")

    def charge(amount: Decimal, label: str, anything, line: Line):
        return [amount * 2, label, anything, line.price * 2]

    def decline(price):
        raise ValueError(price)

    def store(price):
        with Session(engine_of(shop.dsn)) as session, session.begin():
            session.get(Order, 1).total = price

    def bill(ctx):
        price = ctx.step("price", lambda: PRICE)
        ctx.step("store", lambda: store(price))
        ctx.write("insert into purchase values (2, %s)", [price])
        try:
            ctx.step("decline", lambda: decline(price))
        except ValueError as error:
            declined = error.args[0]
        return [declined, *ctx.wait("charge", child.new(price, price, {"price": price}, Line("tea", price)))]

    child = shop.define(charge)
    assert shop.run(bill).result == ["9.90", "19.80", "9.90", {"price": "9.90"}, "19.80"]
    assert value(shop.conn, "select array_agg(total) from purchase") == [PRICE, PRICE]


def test_step_that_runs_again_loses_the_places_of_its_old_value(shop):
    prices = [PRICE]

    def bill(ctx):
        price = ctx.step("price", lambda: prices[-1])
        ctx.sleep(f"embargo {len(prices)}", 0)
        return price * 2

    assert STOPPED in shop.run(bill).last_error
    shop.conn.execute("delete from mdm.aa_job_step where name = 'price'")
    prices.append("1")
    assert shop.replay().result == "11"
