"""An item of a wait's list is known by what it is. A list that cannot be matched is refused."""

import contextlib
import json
import random
import sys
from dataclasses import dataclass
from decimal import Decimal

import pytest

from jobrunner.execution.workflows.list_items import NoMatch, match_items, save_items
from jobrunner.payload.saved_numbers import SavedNumbers


@dataclass
class Mail:
    to: str


@dataclass
class LocalMail:
    to: str
    language: str = "en"


def new(*values, kind="send", **options):
    return {"job_kind": kind, "payload": dict(zip("abc", values, strict=False)), **options}


def named(**payload):
    return {"job_kind": "send", "payload": payload}


def places(before, now):
    return match_items(json.loads(json.dumps(save_items(before))), now).places or [*range(len(now))]


SAME, SWAPPED = [0, 1], [1, 0]
MATCHED = {
    "another order": ([new("x"), new("y")], [new("y"), new("x")], SWAPPED),
    "equal items": ([new("x"), new("x"), new("y")], [new("y"), new("x"), new("x")], [2, 0, 1]),
    "1 and true": ([new(1), new(True)], [new(True), new(1)], SWAPPED),
    "signals": ([{"signal": "x"}, {"signal": "y"}], [{"signal": "y"}, {"signal": "x"}], SWAPPED),
    "own signal": (
        [{"signal": "x"}, {"signal": "x", "own": True}],
        [{"signal": "x", "own": True}, {"signal": "x"}],
        SWAPPED,
    ),
    "another time": ([{"signal": "x"}, {"sleep": "1"}], [{"sleep_until": "2030"}, {"signal": "x"}], SWAPPED),
    **{
        option: ([new(**{option: "x"}), new(**{option: "y"})], [new(**{option: "y"}), new(**{option: "x"})], SWAPPED)
        for option in ("tenant_id", "idempotency_key", "lock_key", "priority", "available_at")
    },
    "context": (
        [new(context={"u": 1}), new(context={"u": 2})],
        [new(context={"u": 2}), new(context={"u": 1})],
        SWAPPED,
    ),
    "traces": ([new(context={"traceparent": n}) for n in "ab"], [new(context={"traceparent": n}) for n in "cd"], SAME),
    "delays": ([new(available_at=n) for n in "ab"], [new(available_at=n) for n in "cd"], SAME),
    "another priority": ([new(priority=1)], [new(priority=2)], [0]),
    "new field": ([new(Mail("x")), new(Mail("y"))], [new(LocalMail("y")), new(LocalMail("x"))], SWAPPED),
    "new field in a list": (
        [new([Mail("x")]), new([Mail("y")])],
        [new([LocalMail("y")]), new([LocalMail("x")])],
        SWAPPED,
    ),
    "removed argument": ([new("x", 1), new("y", 2)], [new("y"), new("x")], SWAPPED),
    "renamed argument": ([named(user="x"), named(user="y")], [named(to="y"), named(to="x")], SWAPPED),
    "wrapped argument": ([new("x"), new("y")], [new(Mail("y")), new(Mail("x"))], SWAPPED),
    "typo": ([new("x", "Helo"), new("y", "Bye")], [new("x", "Hello"), new("y", "Bye")], SAME),
    "typo beside a pair": (
        [new("x", "Hi"), new("x", "Bye"), new("y", "Helo")],
        [new("y", "Hello"), new("x", "Bye"), new("x", "Hi")],
        [2, 1, 0],
    ),
    "two arguments and the time": (
        [new(page, language, f"{page}{language} then") for page in (0, 1) for language in "xy"],
        [new(page, language, f"{page}{language} now") for language in "xy" for page in (0, 1)],
        [0, 2, 1, 3],
    ),
    "kinds and the time": ([new(1), new(2, kind="log")], [new(3, kind="log"), new(4)], SWAPPED),
    "keys that are data": ([new({"x.y": 1}), new({"x": {"y": 1}})], [new({"x": {"y": 1}}), new({"x.y": 1})], SWAPPED),
}
REFUSED = {
    "one replaced": ([new("x"), new("y")], [new("x"), new("z")], "other values for a"),
    "all replaced": ([new("x", 1), new("y", 1)], [new("v", 1), new("w", 1)], "other values for a"),
    "one of two equal": ([new("x"), new("x")], [new("x"), new("y")], "other values for a"),
    "the only one": ([new("x")], [new("y")], "other values for a"),
    "behind a counter": ([new(0, "x", 1), new(1, "y", 1)], [new(0, "x", 1), new(1, "z", 1)], "other values for b"),
    "shifted": ([new(1, "x"), new(2, "y")], [new(1, "y"), new(2, "z")], "swapped values for b"),
    "other pairs": ([new("x", 1), new("y", 2)], [new("x", 2), new("y", 1)], "a and b in other combinations"),
    "another tenant": ([new(1, tenant_id="x")], [new(1, tenant_id="y")], "other tenants"),
    "another key": ([new(lock_key="x"), new(lock_key="y")], [new(lock_key="x"), new(lock_key="z")], "for lock_key"),
    "another kind": ([new("x"), new("y")], [new("x"), new("y", kind="log")], "other kinds"),
    "another signal": ([{"signal": "x"}, {"signal": "y"}], [{"signal": "x"}, {"signal": "z"}], "signals have other"),
    "keys that are data": ([new({"x": 1}), new({"y": 1})], [new({"x": 1}), new({"z": 1})], "other values for a,"),
    "order within an argument": ([new([1, 2]), new([3])], [new([2, 1]), new([3])], "other values for a"),
}


@pytest.mark.parametrize(("before", "now", "expected"), MATCHED.values(), ids=MATCHED)
def test_items_are_recognized(before, now, expected):
    assert places(before, now) == expected


UNCHANGED = {"another order", "equal items", "1 and true", "signals", "own signal", "another time", "context", "traces"}
UNCHANGED |= {"tenant_id", "idempotency_key", "lock_key", "priority", "available_at", "delays", "keys that are data"}


@pytest.mark.parametrize("case", MATCHED)
def test_change_is_reported_unless_the_items_are_the_same(case):
    before, now, _ = MATCHED[case]
    assert bool(match_items(save_items(before), now).changed) is (case not in UNCHANGED)


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("size", [3, 30])
def test_numbered_items_that_are_all_replaced_are_reported(first, size):
    before, now = ([named(n=n, customer=f"{age} {n}") for n in range(first, first + size)] for age in ("old", "new"))
    assert match_items(save_items(before), now).changed == ["customer"]


def test_no_item_gets_the_result_of_a_different_one_in_silence():
    chance = random.Random(2)
    for _ in range(300):
        before = [new(*chance.choices("xyz", k=chance.randint(1, 3))) for _ in range(3)]
        now = chance.sample([*before[1:], new(*chance.choices("xyz", k=chance.randint(1, 3)))], 3)
        with contextlib.suppress(NoMatch):
            match = match_items(save_items(before), now)
            assert bool(match.changed) is ([before[place] for place in match.places or range(3)] != now)


@pytest.mark.parametrize(("before", "now", "told"), REFUSED.values(), ids=REFUSED)
def test_list_that_cannot_be_matched_is_refused(before, now, told):
    with pytest.raises(NoMatch, match=told):
        places(before, now)


def test_any_order_of_any_list_gets_equal_items():
    chance = random.Random(1)
    values = [0, 1, "1", None, [], {}, [1], {"x": 1}, {"y": 1}, [{"x": 1}, {"y": 1}], [{"y": 1}, {"x": 1}], [{}]]
    for _ in range(300):
        before = [
            new(*chance.choices(values, k=chance.randint(0, 3)), kind=chance.choice("kl"))
            for _ in range(chance.randint(1, 8))
        ]
        now = chance.sample(before, len(before))
        found = places(before, now)
        assert sorted(found) == [*range(len(now))]
        assert [before[place] for place in found] == now


def test_values_are_not_saved():
    assert "secret" not in json.dumps(save_items([new("secret", {"secret@example.com": 1}, lock_key="secret")]))


@pytest.mark.slow
@pytest.mark.parametrize("first", [lambda n: n // 10, lambda n: {f"user{n}": 1}], ids=["columns", "keys that are data"])
def test_work_and_storage_grow_linearly(first):
    def cost(size):
        before = [new(first(n), n % 10, f"{n} then") for n in range(size)]
        now = [new(first(n), n % 10, f"{n} now") for n in reversed(range(size))]
        saved, calls = save_items(before), []
        sys.setprofile(lambda *_: calls.append(None))
        try:
            found = match_items(saved, now).places
        finally:
            sys.setprofile(None)
        assert found == [*reversed(range(size))]
        return len(calls), len(json.dumps(saved))

    for small, large in zip(cost(200), cost(2000), strict=True):
        assert large < 13 * small


NUMBERS = SavedNumbers(dict(enumerate(map(Decimal, ("9.90", "0.50")))), {7, 8})


@pytest.mark.parametrize(
    ("as_text", "as_numbers"),
    [
        ([new("9.90"), new("0.50")], [new(9.9), new(0.5)]),
        ([new({"sku": "7"}, 8), new({"sku": "8"}, 1)], [new({"sku": 7}, 8), new({"sku": 8}, 1)]),
        ([new(["7", "8"]), new()], [new([7, 8]), new()]),
        ([new("7", "8"), new("8", "7")], [new(7, 8), new(8, 7)]),
    ],
)
def test_saved_number_identifies_an_item_as_its_text_did(as_text, as_numbers):
    for saved in (save_items(as_text), save_items(as_numbers)):
        match = match_items(saved, as_numbers[::-1], NUMBERS)
        assert match.places == SWAPPED
        assert not match.changed


def test_list_that_was_saved_in_both_forms_is_still_read():
    saved_by_0_19 = {
        "sort": ["xC9uNlb3"],
        "payload.line:sku~number": ["r+Q5t0AIZE811yMJ"],
        "payload.line:sku~text": ["MPceqHrUm6nG5FE5"],
        "payload.price~number": ["IfYNBv8mGdT+FFNH"],
        "payload.price~text": ["unrjUJO6nn2aTQM4"],
    }
    items = [{"job_kind": "sell", "payload": {"line": {"sku": s}, "price": p}} for s, p in ((8, 0.5), (7, 9.9))]
    assert match_items(saved_by_0_19, items, NUMBERS) == (SWAPPED, [])


@pytest.mark.parametrize("before", [[new("7"), new("8")], [new(7), new(8)]])
def test_list_with_another_number_is_refused(before):
    with pytest.raises(NoMatch, match="another list"):
        match_items(save_items(before), [new(7), new(9.9)], NUMBERS)
