"""The user cannot move a library's imports, so only the application's own types must be resolved."""

import sys
from datetime import date
from decimal import Decimal
from importlib import import_module

import pytest

from jobrunner.cli.discovery import load_handlers
from jobrunner.errors import UsageError
from jobrunner.payload import libraries
from jobrunner.payload.hints import require_resolved
from jobrunner.testing import call

TYPES = """
from datetime import date
from typing import TYPE_CHECKING, NotRequired, TypedDict

if TYPE_CHECKING:
    from decimal import Decimal

type Amount = Decimal

class Options(TypedDict):
    day: "date"
    fee: NotRequired["str | Decimal"]
    tax: NotRequired[Decimal]

class Params(Options):
    amount: Amount
"""
HANDLERS = """
from jobrunner import Jobs
from {package}.types import *
from {package}.types import Params as Value

jobs = Jobs()
{definition}

@jobs.handler
def pay(params: Value):
    return params
"""
SENT = {"day": date(2100, 1, 31), "amount": "9.90"}


@pytest.fixture(params=["", "from __future__ import annotations\n"], ids=["deferred", "as text"])
def install(request, tmp_path, monkeypatch):
    """Return a function that puts the types in a package of a folder, and the handlers in `webshop` beside it."""

    def write(folder, package, *, record=(), definition=""):
        root = tmp_path / folder
        sources = {
            f"{package}/types.py": TYPES,
            "webshop/jobs.py": HANDLERS.format(package=package, definition=definition),
        }
        for name, source in sources.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(request.param + source)
        if record:
            (root / "some-1.dist-info").mkdir()
            (root / "some-1.dist-info/RECORD").write_text("".join(f"{name},,\n" for name in record))
        monkeypatch.syspath_prepend(root)
        return root

    monkeypatch.setattr(libraries, "_with_handlers", set())
    yield write
    for name in [each for each in sys.modules if each.partition(".")[0] in ("webshop", "payments")]:
        del sys.modules[name]


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("definition", ["", "class Value(Value):\n    note: NotRequired[str]"], ids=["", "subclass"])
@pytest.mark.parametrize(
    ("folder", "record"),
    [("site-packages", ["payments/types.py"]), ("dist-packages", []), ("target", ["payments/types.py"])],
)
def test_unresolved_field_of_a_library_counts_as_any(install, folder, record, definition):
    install(folder, "payments", record=record, definition=definition)
    shop = import_module("webshop.jobs")
    shop.pay.new(SENT)
    assert call(shop.jobs["pay"], {"params": {"day": "2100-01-31", "amount": "9.90", "fee": "1"}}) == SENT | {
        "fee": "1"
    }
    with pytest.raises(TypeError, match=r"a Decimal in params\.tax would arrive as text"):
        shop.pay.new(SENT | {"tax": Decimal(1)})


@pytest.mark.parametrize(
    ("folder", "package", "record", "definition"),
    [
        ("site-packages", "webshop", [], ""),
        ("site-packages", "webshop", ["webshop/types.py", "webshop/jobs.py"], ""),
        ("site-packages", "payments", ["payments/types.py", "webshop/jobs.py"], ""),
        ("project", "payments", [], ""),
        ("project", "payments", ["other/types.py"], ""),
        ("site-packages", "payments", [], "class Value(Value):\n    price: Decimal"),
    ],
)
def test_applications_own_type_is_refused_wherever_it_is_installed(install, folder, package, record, definition):
    install(folder, package, record=record, definition=definition)
    with pytest.raises(UsageError, match="name 'Decimal' is not defined"):
        dict(import_module("webshop.jobs").jobs)


def test_package_with_plain_handlers_is_the_application_even_if_its_type_was_used_before(install):
    (install("site-packages", "webshop") / "webshop/plain.py").write_text("HANDLERS = {'noop': lambda job, ctx: None}")
    params = import_module("webshop.types").Params
    require_resolved(params)
    load_handlers(["webshop.plain"])
    with pytest.raises(NameError):
        require_resolved(params)
