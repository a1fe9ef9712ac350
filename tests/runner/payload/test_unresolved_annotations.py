"""An annotation may name what only type checkers import, unless a value of the payload is restored from it."""

import sys
from datetime import date
from decimal import Decimal
from types import ModuleType

import pytest

from jobrunner.cli.discovery import load_handlers
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import PayloadError, UsageError
from jobrunner.testing import call

HEAD = """
from dataclasses import dataclass
from datetime import date
from typing import TYPE_CHECKING, Annotated, ClassVar, Literal, NamedTuple, NewType, TypedDict
from jobrunner import Jobs
lazy from absent_library import Money

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from decimal import Decimal
    from logging import Logger
    from jobrunner import Context, Job

jobs = Jobs()
"""
HANDLER = """
@jobs.handler
def bill(ctx: Context, value: Value) -> Logger:
    received.append(value)

received = []
"""


@pytest.fixture(params=["", "from __future__ import annotations"], ids=["deferred", "as text"])
def application(request, monkeypatch):
    def imported(source):
        module = ModuleType("billing")
        monkeypatch.setitem(sys.modules, "billing", module)
        exec(request.param + HEAD + source, vars(module))
        return module

    return imported


@pytest.mark.parametrize(
    "definition",
    [
        "type Value = Decimal",
        "type Value = Sequence[Decimal] | None",
        "type Value = list['Decimal']",
        "type Inner = Decimal\ntype Value = dict[str, Annotated[Inner, []]]",
        "type Inner = Decimal\nValue = NewType('Value', Inner)",
        "@dataclass\nclass Value:\n    price: Decimal",
        "@dataclass\nclass Base:\n    price: Decimal\nclass Value(Base): ...",
        "@dataclass\nclass Value[T = Decimal]:\n    price: T",
        "class Value(TypedDict):\n    price: Decimal",
        "class Value(TypedDict, extra_items='Decimal'): ...",
        "class Line(NamedTuple):\n    price: Decimal\ntype Value = list[Line]",
    ],
)
def test_type_that_restores_a_value_must_be_defined(application, definition):
    billing = application(definition + HANDLER)
    with pytest.raises(UsageError, match=r"^bill\(value: Value\): name 'Decimal' is not defined.*: import it outside"):
        dict(billing.jobs)
    assert billing.bill.new(Decimal("9.90"))["job_kind"] == "bill"  # the runner's code may differ


def test_container_without_arguments_may_be_a_class_of_the_application(application):
    with pytest.raises(UsageError, match="name 'Mapping' is not defined"):
        dict(application("type Value = Mapping" + HANDLER).jobs)


def test_failed_lazy_import_is_reported(application):
    with pytest.raises(UsageError, match=r"absent_library.*correct the annotation or its import"):
        dict(application("type Value = Money" + HANDLER).jobs)


DAY = date(2100, 1, 31)


@pytest.mark.parametrize(
    ("definition", "expected"),
    [
        ("type Value = Mapping[str, Sequence[str]]", {"days": ["2100-01-31"]}),
        ("type Value = Mapping[str, Sequence[date]]", {"days": [DAY]}),
        ("type Many[T] = Sequence[T]\ntype Value = dict[Literal['days'], Many[date]]", {"days": [DAY]}),
        ("type Value = date | Mapping[str, Sequence[Value]]", {"days": [DAY]}),
        ("type Value = date | dict[str, list['Value']]", {"days": [DAY]}),
        ("type Row[*Ts] = tuple[*Ts]\ntype Value = dict[str, list[date]] | Row[int, str]", {"days": [DAY]}),
        ("class Value(TypedDict):\n    days: Sequence[date]", {"days": [DAY]}),
        ("@dataclass\nclass Value:\n    log: ClassVar[Logger]\n    days: Sequence[date]", {"days": [DAY]}),
        ("class Logs:\n    log: Logger\n@dataclass\nclass Value(Logs):\n    days: list[date]", {"days": [DAY]}),
        ("@dataclass\nclass Base[T]:\n    days: Sequence[T]\nclass Value(Base[date]): ...", {"days": [DAY]}),
    ],
)
def test_type_that_restores_nothing_may_be_undefined(application, definition, expected):
    billing = application(definition + HANDLER)
    call(billing.jobs["bill"], {"value": {"days": ["2100-01-31"]}})
    assert [getattr(each, "__dict__", each) for each in billing.received] == [expected]


@pytest.mark.parametrize("definition", ["type Value = list[Decimal]", "type Value = list['Decimal']"])
def test_lazy_import_is_enough(application, definition):
    billing = application("lazy from decimal import Decimal\n" + definition + HANDLER)
    call(billing.jobs["bill"], {"value": ["9.90"]})
    assert billing.received == [[Decimal("9.90")]]


def test_alias_in_a_function_may_name_itself_in_quotes(application):
    local = "def local():\n    type Days = date | list['Days']\n    return Days\nValue = local()"
    billing = application(local + HANDLER)
    call(billing.jobs["bill"], {"value": [["2100-01-31"]]})
    assert billing.received == [[[DAY]]]


def test_class_may_be_defined_after_its_handler(application):
    billing = application(HANDLER + "type Value = Later\n@dataclass\nclass Later:\n    day: date")
    call(billing.jobs["bill"], {"value": {"day": "2100-01-31"}})
    assert billing.received == [billing.Later(DAY)]


def test_dataclass_with_an_undefined_class_variable_explains_a_missing_field(application):
    billing = application("@dataclass\nclass Value:\n    log: ClassVar[Logger]\n    days: Sequence[date]" + HANDLER)
    with pytest.raises(PayloadError, match=r"value\.days is missing"):
        call(billing.jobs["bill"], {"value": {}})


def test_other_functions_may_have_any_annotation(application):
    billing = application("""
@jobs.lifespan
def pool() -> Iterator[None]:
    yield

@jobs.around
def timed(job: Job, ctx: Context) -> Iterator[None]:
    yield

@dataclass
class Visit:
    pages: Sequence[str]

@jobs.bulk(Visit)
def record(ctx: Context, visits: Sequence[Visit]) -> Logger: ...

def tidy(job: Job, ctx: Context) -> Logger: ...

def address() -> Logger:
    return "dbname=billing"

HANDLERS = {"tidy": tidy, **jobs}
""")
    assert {"tidy", "record"} <= load_handlers(["billing"]).keys()
    assert dsn_of(billing.address).name == "address"


def test_message_shows_annotations_as_they_were_written(application):
    billing = application("@jobs.handler\ndef bill(day: date | None, tags: Sequence[str] = ()): ...")
    with pytest.raises(TypeError, match=r"^bill\(day: date \| None, tags: Sequence\[str\] = \(\)\): day is missing"):
        billing.bill.new()


def test_message_survives_an_annotation_that_has_no_text(application):
    billing = application("@jobs.handler\ndef bill(day: Annotated[date, f'a {date}']): ...")
    with pytest.raises(TypeError, match="day is missing"):
        billing.bill.new()
