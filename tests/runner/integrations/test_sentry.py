"""No event of the real Sentry SDK, with its default integrations, has a redacted value."""

import json
import os
import subprocess
import sys

import pytest

from devkit.demo.postbox import postbox
from docpages import blocks
from libraries import install_into
from runnerkit import PATH
from servers.cluster import ROOT

pytestmark = pytest.mark.slow

SECRET = "4111-2222-3333-4444"
NATIVE = ["plain", "awaited", "workflow", "bulk"]


@pytest.fixture(params=["installed", pytest.param("sentry-sdk<3", marks=pytest.mark.release)])
def events_of(request, dsn, tmp_path):
    if request.param != "installed":
        install_into(tmp_path, request.param)

    def run(recipe):
        with postbox() as (box, port):
            box.on_data = lambda address: "554 5.6.0 content rejected"
            smtp = {"HOST": "127.0.0.1", "PORT": port, "FROM": "a@example.org", "TLS": "none"}
            environ = os.environ | {f"JOBRUNNER_SMTP_{name}": str(text) for name, text in smtp.items()}
            environ |= {"PYTHONPATH": os.pathsep.join([str(tmp_path), PATH]), "SENTRY_DSN": ""}
            command = [sys.executable, "-c", "from handlers.tracked import main; main()", dsn, recipe, SECRET]
            ended = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=300, check=False)
        assert ended.returncode == 0, ended.stderr
        return [json.loads(line) for line in ended.stdout.splitlines()]

    return run


SCRUBBER = """
def scrub(event, hint):
    for error in event["exception"]["values"]:
        for frame in error["stacktrace"]["frames"]:
            frame["vars"].pop("password", None)
    if job := event.get("extra", {}).get("celery-job"):
        job["kwargs"].pop("password", None)
    return event

sentry_sdk.init(before_send=scrub)
"""


def recipes():
    page = blocks(ROOT / "docs" / "write-jobs" / "handlers.md")
    hook, logging = (each.text for each in page if "sentry_sdk.init" in each.text)
    return {"hook": hook, "logging": logging, "none": "sentry_sdk.init()", "own scrubber": SCRUBBER}


def errors_in(events):
    return [error for event in events for error in event.get("exception", {}).get("values", ())]


@pytest.mark.parametrize(
    ("recipe", "sorts"),
    [
        ("logging", [*NATIVE, "bulk_item", "threaded", "celery", "django"]),
        ("hook", [*NATIVE, "threaded", "celery"]),
        ("none", ["threaded", "celery"]),
        ("own scrubber", ["threaded", "celery"]),
    ],
)
def test_errors_are_reported_without_redacted_values(events_of, recipe, sorts):
    events = events_of(recipes()[recipe])
    assert [event for event in events if SECRET in json.dumps(event)] == []
    errors = {error["value"]: error for error in errors_in(events)}
    for sort in sorts:
        assert errors[f"{sort}: no answer for a card"]["stacktrace"]["frames"][-1]["function"] == "fail"
        assert f"{sort}: no answer for [redacted]" in json.dumps(events)
    if recipe == "logging":
        assert any("content rejected" in text for text in errors)
        assert "the bank is slow" in {event.get("logentry", {}).get("message") for event in events}
    if recipe == "hook":
        assert errors["unredacted: no answer"]["stacktrace"]["frames"][-1]["vars"] == {"colour": "'teal'"}
