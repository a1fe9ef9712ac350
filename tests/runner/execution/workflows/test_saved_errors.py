"""An exception is saved as JSON and built again, or else says clearly why not."""

import importlib
import json
import logging
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace
from urllib.error import URLError
from uuid import uuid4

import httpx
import psycopg
import pydantic
import pytest

from jobrunner import RetryLater, WaitFailed, WaitOutcome
from jobrunner.execution.workflows.saved_errors import CannotRebuild, rebuild_error, save_error


class Stopped(BaseException):
    pass


def stop(reason):
    raise Stopped(reason)


def again(error):
    return rebuild_error(save_error(error, 0), stop)


class Declined(Exception):
    built = 0

    def __init__(self, *, code, **details):
        super().__init__(f"declined: {code}")
        Declined.built += 1
        self.code, self.details = code, details


@dataclass(slots=True)
class Slotted(Exception):
    amount: Decimal


@pytest.mark.parametrize(
    "error",
    [
        KeyError(("a", 1e22, -0.0)),
        FileNotFoundError(2, "gone", "a.csv"),
        FileExistsError(17, "there", Path("in/a.csv")),
        ValueError(PureWindowsPath("c:/in")),
        TimeoutError(),
        ImportError("no", name="module"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
        json.JSONDecodeError("bad", "{", 1),
        subprocess.CalledProcessError(3, ["ls"], output=b"\0"),
        URLError(ConnectionRefusedError(111, "refused")),
        ExceptionGroup("both", [ValueError("\0\ud800"), OSError(1, "no")]),
        psycopg.errors.UniqueViolation("twice"),
        RetryLater(60, "later"),
        Slotted(Decimal("1.10")),
        Declined(code=HTTPStatus.PAYMENT_REQUIRED, at=datetime.now(UTC), id=uuid4(), after=timedelta(1), tags={1}),
    ],
    ids=lambda error: type(error).__name__,
)
def test_error_comes_back_as_it_was_without_its_constructor(error):
    built = Declined.built
    error.__cause__ = ValueError("cause")
    copy = again(error)

    def facts(each):
        names = ("args", "errno", "filename", "name", "amount", "exceptions", "__cause__", "__dict__")
        return type(each), str(each), repr([getattr(each, name, None) for name in names])

    assert (facts(copy), Declined.built) == (facts(error), built)


def test_part_that_cannot_be_saved_stops_the_run_only_if_it_is_used():
    response = httpx.Response(402, request=httpx.Request("POST", "https://pay.example"))
    with pytest.raises(httpx.HTTPStatusError) as raised:
        response.raise_for_status()
    copy = again(raised.value)
    assert (type(copy), str(copy)) == (httpx.HTTPStatusError, str(raised.value))
    for each in (copy.response, again(copy).response):
        assert (each.status_code, each.reason_phrase, each.is_client_error) == (402, "Payment Required", True)
        assert each
    assert copy.request.method == "POST"
    for use in (lambda: copy.response.json(), lambda: len(copy.response), lambda: copy.response == 1):
        with pytest.raises(Stopped, match="of type Response, which could not be saved: read it inside the step"):
            use()
    with pytest.raises(Stopped, match="`headers` of an object"):
        print(copy.response.headers)


def test_headers_urls_and_bodies_of_an_object_are_not_saved():
    class Response:
        """As that of requests, whose properties read the body."""

        def __init__(self):
            self.status_code, self.retries, self._pin = 402, 2, 1234
            self.url, self.token, self.reason = "https://SECRET", "SECRET", "see https://SECRET"
            self.headers, self.inner = {"authorization": "SECRET"}, SimpleNamespace(number=1234)

        ok = property(lambda self: False)
        length = property(lambda self: pytest.fail("the body was read"))

        def __bool__(self):
            return self.ok

    request = httpx.Request("POST", "https://SECRET:SECRET@pay.example/?SECRET", headers={"a": "SECRET"}, json="SECRET")
    error = Declined(code=1, own=Response(), request=request, response=httpx.Response(402, text="SECRET"))
    text = save_error(error, 0)
    assert "SECRET" not in text
    assert "1234" not in text
    own = rebuild_error(text, stop).details["own"]
    assert (own.status_code, own.retries, own.ok, bool(own)) == (402, 2, False, False)


@pytest.mark.parametrize("write", [str, repr, "{}".format, "%s".__mod__, lambda each: f"{[each]}", os.fspath])
@pytest.mark.parametrize("saved", [{"unsaved": "PosixPath"}, {"object": ["Ticket", {}]}], ids=["0.5.0", "now"])
def test_placeholder_never_becomes_text(write, saved):
    error = json.loads(save_error(ValueError(), 0)) | {"attributes": {"part": saved}}
    with pytest.raises(Stopped, match="could not be saved"):
        write(rebuild_error(json.dumps(error), stop).part)


def test_error_with_a_placeholder_can_be_logged(caplog):
    copy = again(ValueError(SimpleNamespace(a=1)))
    logging.getLogger("shop").warning("%r: %s", copy, copy.args[0])
    assert caplog.messages == ["ValueError('namespace(a=1)'): <unsaved SimpleNamespace>"]


def test_database_error_keeps_the_name_of_its_constraint(conn):
    conn.execute("create table seat (number int constraint one_each unique)")
    with pytest.raises(psycopg.errors.UniqueViolation) as raised:
        conn.execute("insert into seat values (1), (1)")
    wrapper = RuntimeError("as Django raises it")
    wrapper.__cause__ = raised.value
    for copy in (again(raised.value), again(again(raised.value)), again(wrapper).__cause__):
        assert isinstance(copy, psycopg.errors.UniqueViolation)
        assert (copy.diag.constraint_name, copy.diag.column_name, copy.sqlstate) == ("one_each", None, "23505")
        with pytest.raises(Stopped, match="`message_detail`"):
            print(copy.diag.message_detail)


def test_message_stays_if_it_needs_such_a_part():
    for error in (ValueError(object()), WaitFailed("load", [WaitOutcome("dlq", job_id=7)])):
        copy = again(again(error))
        assert (isinstance(copy, type(error)), str(copy)) == (True, str(error))


def test_class_that_a_handler_defines_is_that_of_the_current_run():
    def run(saved):
        class Local(Exception):
            pass

        return (Local, save_error(Local(), 0) if saved is None else rebuild_error(saved, stop))

    old, saved = run(None)
    new, copy = run(saved)
    assert type(copy) is new is not old


@pytest.mark.parametrize("name", [["builtins", "Gone"], ["no_such_module", "Error"], ["os", "system"]])
def test_class_that_is_gone_or_no_exception_is_refused(name):
    saved = json.loads(save_error(ValueError("true"), 0)) | {"class": name}
    with pytest.raises(CannotRebuild, match="was not found"):
        rebuild_error(json.dumps(saved), stop)


def test_error_with_state_of_its_own_is_refused_when_it_is_saved():
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(int).validate_python("x")
    with pytest.raises(CannotRebuild, match="ValidationError cannot be built"):
        save_error(raised.value, 0)


def test_error_is_rebuilt_while_another_job_imports_its_module(tmp_path, monkeypatch):
    gate = SimpleNamespace(has_begun=threading.Event(), may_end=threading.Event())
    monkeypatch.setitem(sys.modules, "import_gate", gate)
    monkeypatch.syspath_prepend(tmp_path)
    source = "import import_gate as gate; gate.has_begun.set(); gate.may_end.wait()\nclass Declined(Exception): pass"
    (tmp_path / "slow_provider.py").write_text(source)
    saved = json.dumps({**json.loads(save_error(Exception("no"), 0)), "class": ["slow_provider", "Declined"]})

    with ThreadPoolExecutor() as pool:
        first = pool.submit(rebuild_error, saved, stop)
        gate.has_begun.wait()
        second = pool.submit(rebuild_error, saved, stop)
        wait([second], timeout=0.2)
        gate.may_end.set()
    assert type(first.result()) is type(second.result()) is sys.modules.pop("slow_provider").Declined


def test_error_is_saved_and_rebuilt_while_the_import_of_its_module_runs_the_jobs(tmp_path, monkeypatch):
    with ThreadPoolExecutor() as pool:
        runner = SimpleNamespace(run=lambda error: pool.submit(again, error).result(timeout=10))
        monkeypatch.setitem(sys.modules, "import_runner", runner)
        monkeypatch.syspath_prepend(tmp_path)
        source = "import import_runner\nclass Declined(Exception): pass\nrebuilt = import_runner.run(Declined())"
        (tmp_path / "unguarded_worker.py").write_text(source)
        worker = importlib.import_module("unguarded_worker")
    assert type(worker.rebuilt) is sys.modules.pop("unguarded_worker").Declined
