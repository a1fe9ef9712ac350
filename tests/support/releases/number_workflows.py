"""Workflows that use the numbers of steps and children in three turns. The last release and the checkout run them."""

import json
import os
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from jobrunner import Jobs, Signal

jobs = Jobs()
IS_REPAIRED = "REPAIRED" in os.environ
PRICES = [Decimal("9.90"), Decimal("0.50")]
STOCK = {7: 12, 9: 7, 10: 1, 11: 0}


@dataclass
class Line:
    price: float


@jobs.handler
def loose(argument: Decimal if IS_REPAIRED else Any):
    return argument


@jobs.handler
def mapping(argument: dict[int, int] if IS_REPAIRED else dict):
    return argument


@jobs.handler
def floating(argument: float):
    return float(argument)


@jobs.handler
def nested(argument: Line):
    return float(argument.price)


@jobs.handler
def text(argument: str):
    return "#" + argument


@jobs.handler
def whole(argument: int):
    return int(argument)


@jobs.handler
def restock(sku, count):
    return [int(sku), count]


@jobs.handler
def quote():
    return [PRICES, STOCK]


# By case: the children for the prices and the stock, and their results.
HANDED_ON = {
    "price, unannotated": (lambda prices, _: map(loose.new, prices), ["9.90", "0.50"]),
    "price as str": (lambda prices, _: map(text.new, prices), ["#9.90", "#0.50"]),
    "price as float": (lambda prices, _: map(floating.new, prices), [9.9, 0.5]),
    "float in a dataclass": (lambda prices, _: (nested.new(Line(each)) for each in prices), [9.9, 0.5]),
    "price that was converted": (lambda prices, _: (floating.new(Decimal(each)) for each in prices), [9.9, 0.5]),
    "dict": (lambda _, stock: [mapping.new(stock)], [{"7": 12, "9": 7, "10": 1, "11": 0}]),
    "key as str": (lambda _, stock: map(text.new, sorted(stock, key=int)), ["#7", "#9", "#10", "#11"]),
    "key as int": (lambda _, stock: map(whole.new, sorted(stock, key=int)), [7, 9, 10, 11]),
    "key beside a count that equals one": (
        lambda _, stock: (restock.options(lock_key=sku).new(sku, stock[sku]) for sku in sorted(stock, key=int)),
        [[7, 12], [9, 7], [10, 1], [11, 0]],
    ),
    "key that was converted": (lambda _, stock: map(whole.new, sorted(map(int, stock))), [7, 9, 10, 11]),
}


def write(ctx, job, note):
    ctx.write("insert into public.note values (%s, %s)", [job.id, note])


def step(ctx, job, name, value, returns=None):
    def note_and_return():
        with ctx.chunk() as chunk:
            chunk.connection.execute("insert into public.note values (%s, %s)", [job.id, name])
        return value

    return ctx.step(name, note_and_return, returns=returns)


def end_turn(ctx, number):
    ctx.wait(f"turn {number}", Signal(f"turn {number}", own=True))


@jobs.handler
def hand_on(job, ctx, case: str, from_child: bool):
    prices, stock = ctx.wait("quote", quote.new()) if from_child else step(ctx, job, "quote", quote())
    step(ctx, job, f"charge {prices[0]} for {min(stock, key=int)}", None)
    write(ctx, job, prices[0])
    end_turn(ctx, 1)
    results = ctx.wait("children", [*HANDED_ON[case][0](prices, stock)])
    end_turn(ctx, 2)
    write(ctx, job, "ended")
    return results


@jobs.handler
def hand_on_after_a_failure(job, ctx):
    prices, stock = step(ctx, job, "quote", quote())
    if "RESUMED" not in os.environ:
        raise RuntimeError("the shop is down")
    step(ctx, job, "fee", Decimal("1.00"))
    first = ctx.wait("price", loose.new(prices[0]))
    return [first, ctx.wait("again", [loose.new(prices[1]), mapping.new(stock)])]


def _is_typed(job):
    return job.payload.get("typed") or IS_REPAIRED


@jobs.handler
def look_up(job, ctx):
    debt = step(ctx, job, "debt", Decimal("0.00"), str if _is_typed(job) else None)
    stock = step(ctx, job, "stock", STOCK, dict[str, Any] if _is_typed(job) else None)
    end_turn(ctx, 1)
    end_turn(ctx, 2)
    return [debt == "0.00", stock.get("7")]


@jobs.handler
def post(job, ctx):
    price = step(ctx, job, "price", PRICES[0], str if _is_typed(job) else None)
    end_turn(ctx, 1)
    end_turn(ctx, 2)
    return json.dumps(price)


@jobs.handler
def remind(job, ctx):
    if step(ctx, job, "debt", Decimal("0.00"), str if _is_typed(job) else None):
        write(ctx, job, "reminded")
    write(ctx, job, "checked")
    end_turn(ctx, 1)
    end_turn(ctx, 2)
    write(ctx, job, "ended")


@jobs.handler
def count_stock(job, ctx):
    skus = sorted(step(ctx, job, "stock", STOCK, dict[int, int] if _is_typed(job) else None))
    for number, part in enumerate((skus[:2], skus[2:]), 1):
        for sku in part:
            write(ctx, job, sku)
        end_turn(ctx, number)


@jobs.handler
def look_inside(job, ctx):
    account = step(ctx, job, "account", {"debt": Decimal("0.00")}, dict[str, Any])
    end_turn(ctx, 1)
    end_turn(ctx, 2)
    return (str(account["debt"]) if _is_typed(job) else account["debt"]) == "0.00"


@jobs.handler
def match_keys(job, ctx):
    returns = dict[int, int] if _is_typed(job) else None
    stock = step(ctx, job, "stock", STOCK, returns)
    end_turn(ctx, 1)
    ordered = step(ctx, job, "ordered", {7: 1}, returns)
    end_turn(ctx, 2)
    return [stock.get(sku) for sku in ordered]
