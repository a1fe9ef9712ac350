"""No text that a bulk call stores shows a redacted value of any of its jobs."""

import json
from dataclasses import dataclass

import pytest

from factories.jobs import enqueue, make_kind, value
from jobrunner import Jobs, PermanentError, RateLimited, RetryLater, Snooze
from jobrunner.execution.outcome import outcome_of
from jobrunner.testing import run_due
from jobrunner.util.secret_values import Secrets
from runnerkit import drain, logged

HIDDEN = "503 for ['[redacted]', '[redacted]', '[redacted]']"
STORED = """
    select concat(
      (select string_agg(last_error, ' ') from mdm.aa_job),
      (select string_agg(s::text, ' ') from mdm.aa_job_step s),
      (select string_agg(c::text, ' ') from mdm.aa_job_cool_down c),
      (select string_agg(a::text, ' ') from mdm.v_job_audit a))"""


@dataclass
class Push:
    token: str


def retries_later(ctx, pushes, text):
    raise RetryLater(60, text) from ConnectionError(text)


def snoozes(ctx, pushes, text):
    raise Snooze(60, f"{pushes[0].token}: {text}")


def is_rate_limited(ctx, pushes, text):
    raise RateLimited(60, text)


def fails_each(ctx, pushes, text):
    for each in pushes:
        ctx.fail(each, PermanentError(text))


def reports_progress(ctx, pushes, text):
    ctx.progress(1, 3, text)


@pytest.mark.parametrize("runs_in", ["runner", "test"])
@pytest.mark.parametrize("body", [retries_later, snoozes, is_rate_limited, fails_each, reports_progress])
def test_stored_text_hides_the_secrets_of_all_jobs_and_keeps_the_rest(conn, dsn, lines, body, runs_in):
    jobs = Jobs()

    @jobs.bulk(Push, size=3)
    def push(ctx, pushes):
        body(ctx, pushes, f"503 for {[each.token for each in pushes]}")

    make_kind(conn, "push", redact=["Token"], max_attempts=1)
    for number in range(3):
        enqueue(conn, "push", payload={"token": f"secret_{number}"})
    if runs_in == "runner":
        drain(dsn, jobs)
    else:
        with conn.transaction():
            run_due(conn, jobs, raise_errors=False)
    stored = value(conn, STORED)
    assert "secret_" not in stored
    assert stored.count(HIDDEN) >= 3
    assert "secret_" not in logged(lines)
    if runs_in == "runner" and body is not reports_progress:
        assert HIDDEN in logged(lines)


@pytest.mark.parametrize(
    ("payload", "text", "expected"),
    [
        ({"a": [{"TOKEN": {"parts": ["abcd", 123456]}}]}, "got abcd and 123456.", "got [redacted] and [redacted]."),
        ({"token": ["abcd", "abcdefgh"]}, "got abcdefgh.", "got [redacted]."),
        ({"token": ["dact", "abcdefgh"]}, "got abcdefgh.", "got [redacted]."),
        ({"token": 50}, "503 for 50", "503 for [redacted]"),
        ({"token": 'it\'s "é"\n'}, "got 'it\\'s \"é\"\\n'", "got '[redacted]'"),
        ({"token": "clé-secrète"}, json.dumps(["clé-secrète"]), '["[redacted]"]'),
        ({"token": "x" * 40 + "y" * 40}, f"got {'x' * 40}... and more", "got [redacted]"),
        ({"token": ["", None, True], "name": "Anna"}, "True for Anna", "True for Anna"),
    ],
)
def test_values_are_recognized_in_each_form(payload, text, expected):
    assert Secrets(["token"], [json.dumps(payload)]).remove_from(text) == expected


def test_value_at_which_a_long_error_was_cut_is_hidden():
    tokens = [f"{'z' * 12}{number:04}{'q' * 12}" for number in range(1000)]
    secrets = Secrets(["token"], [json.dumps({"token": each}) for each in tokens])
    for padding in (5, 15, 25):
        try:
            raise ValueError(f"{'.' * padding} {' '.join(tokens)} {'.' * padding}")
        except ValueError as error:
            outcome = outcome_of(error)
        for text in (outcome.text, outcome.traceback):
            assert "zzzz" not in secrets.remove_from(text)
            assert "qqqq" not in secrets.remove_from(text)
