"""Log lines: one event a line, as text or JSON, with the job's fields and the trace of its producer."""

import io
import json
import logging
import os
import pty
import subprocess

import pytest

from factories.jobs import Connection, enqueue, make_kind
from jobrunner.process import logs
from jobrunner.worker.metrics.meter import Meter
from jobrunner.worker.reporter import report_failure
from runnerkit import COMMAND, PATH, jobrunner, options, run

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
PARENT = f"00-{TRACE}-00f067aa0ba902b7-01"


@pytest.fixture
def written() -> io.StringIO:
    """What is logged, instead of stderr."""
    out = io.StringIO()
    handler = logging.StreamHandler(out)
    logs.logger.handlers, logs.logger.propagate = [handler], False
    logs.logger.setLevel(logging.INFO)
    return out


@pytest.mark.parametrize(
    ("context", "found"),
    [
        (None, None),
        ("{}", None),
        (f'{{"traceparent": "{PARENT}"}}', TRACE),
        (f'{{"a": 1, "traceparent": "{PARENT}", "tracestate": "x"}}', TRACE),
        ('{"traceparent": "00-short-00f067aa0ba902b7-01"}', None),
        ('{"traceparent": 7}', None),
        ("[1]", None),
    ],
)
def test_trace_id_comes_out_of_the_traceparent(context: str | None, found: str | None) -> None:
    assert logs.trace_id(context) == found


def test_text_line_can_be_taken_apart(written: io.StringIO) -> None:
    logs.logger.handlers[0].setFormatter(logs.TextFormatter())
    logs.event(logging.INFO, "something", count=3, reason='two words, "quoted"\nand a line', absent=None)
    [line] = written.getvalue().splitlines()
    assert line.split(" ", 3)[1:] == ["info", "something", 'count=3 reason="two words, \\"quoted\\"\\nand a line"']


def test_text_line_has_no_characters_that_a_terminal_obeys(written: io.StringIO) -> None:
    logs.logger.handlers[0].setFormatter(logs.TextFormatter())
    logs.event(logging.INFO, "something", reason="Grüße \x9b31m \x1b[31m \u202e \u2028 \u2066 \x85 🙂")
    line = written.getvalue().removesuffix("\n")
    assert line.isprintable()
    assert "Grüße" in line
    assert "🙂" in line
    assert json.loads(line.partition("reason=")[2]).endswith("\x85 🙂")


def test_text_traceback_stands_below_its_line(written: io.StringIO) -> None:
    logs.logger.handlers[0].setFormatter(logs.TextFormatter())
    logs.event(logging.INFO, "something", count=3, traceback="Traceback:\n  File\nValueError: \x1b[2J")
    end = " something count=3\n    Traceback:\n      File\n    ValueError: \\u001b[2J\n"
    assert written.getvalue().endswith(end)


def test_terminal_line_is_short_and_coloured_by_its_level(written: io.StringIO) -> None:
    worker = "db1.example.org/4711/5c5bdbd1-8b43-4d2b-9f4e-1f2f3f4f5f6f"
    logs.logger.handlers[0].setFormatter(logs.TerminalFormatter(colour=True))
    logs.event(logging.INFO, "job_done", job_id=7, tenant_id="-", worker_id=worker)
    logs.event(logging.ERROR, "job_dead", job_id=7, traceback="Traceback:")
    done, dead, trace = written.getvalue().splitlines()
    assert done.split(" ", 1)[1] == "info    job_done job_id=7 worker_id=4711"
    assert dead.split(" ", 1)[1] == "\x1b[31merror   job_dead\x1b[0m job_id=7"
    assert trace == "    Traceback:"


@pytest.mark.parametrize(("environ", "coloured"), [({}, True), ({"NO_COLOR": "1"}, False)])
@pytest.mark.slow
def test_runner_on_a_terminal_logs_for_people(
    conn: Connection, dsn: str, environ: dict[str, str], coloured: bool
) -> None:
    make_kind(conn, "raises")
    enqueue(conn, "raises", payload={"error": "error"})
    ours, theirs = pty.openpty()
    with os.fdopen(ours, "rb") as terminal:
        clean = {name: value for name, value in os.environ.items() if name != "NO_COLOR"}
        subprocess.run(
            [COMMAND, *options(["raises"], "--once")],
            stderr=theirs,
            stdout=subprocess.DEVNULL,
            env={**clean, "JOBRUNNER_DSN": dsn, "PYTHONPATH": PATH, **environ},
            timeout=60,
            check=True,
        )
        log = terminal.read1().decode()
    os.close(theirs)
    assert ("\x1b[33mwarning job_failed\x1b[0m " in log) == coloured
    assert "warning job_failed" in log
    assert "ValueError: broken\r\n" in log


def test_retry_that_is_already_due_has_no_negative_delay(written):
    logs.logger.handlers[0].setFormatter(logs.JsonFormatter())
    report_failure(Meter(), {"job_kind": "mine"}, "pending", -17.15)
    assert json.loads(written.getvalue())["retry_in_seconds"] == 0


def test_json_line_is_an_object(written: io.StringIO) -> None:
    logs.logger.handlers[0].setFormatter(logs.JsonFormatter())
    logs.event(logging.INFO, "something", count=3, absent=None)
    found = json.loads(written.getvalue())
    assert (found["event"], found["level"], found["count"]) == ("something", "info", 3)
    assert "absent" not in found


@pytest.mark.slow
def test_runner_logs_json_with_job_and_trace_and_never_the_payload(conn: Connection, dsn: str) -> None:
    make_kind(conn, "raises", max_attempts=1)
    payload = {"error": "error", "secret": "swordfish"}
    job_id = enqueue(conn, "raises", payload=payload, context=json.dumps({"traceparent": PARENT}))
    with jobrunner(dsn, *options(["raises"], "--drain", "--log-format", "json", "--log-level", "debug")) as command:
        assert command.end() == 0
        lines = [json.loads(line) for line in command.log.splitlines()]
        assert "swordfish" not in command.log
    [dead] = [line for line in lines if line["event"] == "job_dead"]
    assert (dead["job_id"], dead["job_kind"], dead["tenant_id"], dead["attempt"]) == (job_id, "raises", "-", 1)
    assert dead["trace_id"] == TRACE
    assert dead["worker_id"].count("/") == 2


FETCHER = """
import logging
from jobrunner import Jobs

{set_up}
jobs = Jobs()

@jobs.handler
def fetch(url: str):
    import httpx

    httpx.Client(transport=httpx.MockTransport(lambda request: httpx.Response(200))).get(url)
    logging.getLogger("shop").info("fetched")
    logging.getLogger("httpx").warning("slow")
"""
# For an application with this receiver, Celery gives the root logger the runner's level.
CELERY_LOGGING = """
import celery.signals
from jobrunner.celery.process import _set_up_logging

logging.basicConfig()
celery.signals.after_setup_logger.connect(lambda **_: None, weak=False)
_set_up_logging(celery.Celery())
"""


@pytest.mark.parametrize(
    ("set_up", "is_logged"),
    [
        ("", False),
        ("logging.getLogger('httpx').setLevel(logging.INFO)", True),
        ("logging.basicConfig(level=logging.INFO)", True),
        (CELERY_LOGGING, False),
    ],
    ids=["default", "own level", "root level", "celery"],
)
@pytest.mark.quick(every=4)
def test_runner_logs_a_request_only_if_the_application_asks_for_it(conn, dsn, tmp_path, set_up, is_logged):
    (tmp_path / "fetcher.py").write_text(FETCHER.format(set_up=set_up))
    enqueue(conn, make_kind(conn, "fetch"), payload={"url": "http://127.0.0.1/file?signature=swordfish"})
    arguments = ("--handlers", "fetcher", "--kinds", "fetch", "--drain", "--log-level", "info")
    code, _, log = run(dsn, *arguments, PYTHONPATH=str(tmp_path))
    assert code == 0, log
    assert ("swordfish" in log) == is_logged
    assert "fetched" in log
    assert "slow" in log
