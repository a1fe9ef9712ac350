"""A job's timeline reads in the order in which things happened, with real jobs and a real runner."""

import re
from collections import Counter
from html import unescape
from types import SimpleNamespace

import pytest

from browser import MONITOR, Browser
from factories.jobs import call, enqueue, make_kind, status
from factories.waits import send
from jobrunner import Jobs, RateLimited, Signal
from runnerkit import drain, eventually

pytestmark = pytest.mark.slow

ONLY_LATEST = "Earlier starts are not recorded."
RECOUNT = "Attempts count from 1 again after a wait or a replay."


@pytest.fixture
def app(guarded, conn, dashboard):
    jobs, runs = Jobs(), Counter()
    browser = Browser(dashboard).log_in(MONITOR)

    def start(function):
        make_kind(conn, jobs.handler(function).job_kind, max_attempts=3, base_delay="1ms")
        return enqueue(conn, function.__name__)

    def run_until(condition):
        eventually(lambda: drain(guarded.dsn(), dict(jobs)) and condition())

    def count(name="run"):
        runs[name] += 1
        return runs[name]

    def page(job_id):
        return browser.text(f"/jobs/{job_id}")

    def timeline(job_id):
        """The headings of the entries, whose times must ascend."""
        listed = browser.get(f"/jobs/{job_id}").text.partition('<ol class="timeline">')[2].partition("</ol>")[0]
        times = re.findall(r'datetime="([^"]+)"', listed)
        assert times == sorted(times)
        return [unescape(text) for text in re.findall(r"<strong>(.*?):?</strong>", listed)]

    def run(job_id, until="done"):
        run_until(lambda: status(conn, job_id) == until)

    return SimpleNamespace(start=start, run=run, run_until=run_until, count=count, page=page, timeline=timeline)


def test_steps_follow_the_start_and_progress_is_no_event(app):
    def export(ctx):
        for name in ("the longest name", "b", "a"):
            ctx.step(name, lambda: 1)
            ctx.progress(1, 3)

    job_id = app.start(export)
    app.run(job_id)
    assert app.timeline(job_id) == ["Enqueued", "Attempt 1 started", *["Step saved"] * 3, "Done"]
    assert re.findall(r"Step saved: (\D+) \d", app.page(job_id)) == ["the longest name", "b", "a"]
    assert ONLY_LATEST not in app.page(job_id)


def test_released_job_resumes_after_its_steps(app):
    def export(ctx):
        ctx.step("before", lambda: 1)
        if app.count() == 1:
            raise RateLimited("1ms")

    job_id = app.start(export)
    app.run(job_id)
    assert app.timeline(job_id) == ["Enqueued", "Step saved", "Resumed", "Done"]
    assert ONLY_LATEST in app.page(job_id)


def test_workflow_shows_its_waits_and_why_its_attempts_begin_again(app, conn):
    def publish(ctx):
        if app.count() < 3:
            raise ValueError("not yet")
        ctx.step("draft", lambda: 1)
        ctx.wait("review", Signal("review"))
        ctx.sleep("embargo", "1ms")

    job_id = app.start(publish)
    app.run_until(lambda: "Began to wait" in app.timeline(job_id))
    send(conn, "review")
    app.run(job_id)
    assert app.timeline(job_id) == [
        *("Enqueued", "Attempt 1 failed", "Attempt 2 failed", "Step saved"),
        *("Began to wait", "Signal arrived", "Began to sleep", "Resumed", "Done"),
    ]
    assert RECOUNT in app.page(job_id)


def test_signal_that_is_older_than_its_job_arrives_with_the_job(app, conn):
    def publish(ctx):
        ctx.wait("review", Signal("review"))

    send(conn, "review")
    job_id = app.start(publish)
    app.run(job_id)
    assert app.timeline(job_id) == ["Enqueued", "Signal arrived", "Began to wait", "Resumed", "Done"]


def test_cancellation_ends_the_timeline(app, conn):
    def export(ctx):
        ctx.step("before", lambda: 1)
        call(conn, "stop_job", job_id=job_id, reason="withdrawn")

    job_id = app.start(export)
    app.run(job_id, until="failed")
    assert app.timeline(job_id) == ["Enqueued", "Attempt 1 started", "Step saved", "Cancelled"]
    assert "stop" not in app.page(job_id).lower()


def test_replay_is_explained_even_after_the_audit_log_was_trimmed(app, conn):
    def export():
        if app.count() <= 3:
            raise ValueError("down")

    job_id = app.start(export)
    app.run(job_id, until="dlq")
    call(conn, "replay_job", job_id=job_id)
    app.run(job_id)
    before, after = ["Enqueued", *(f"Attempt {n} failed" for n in (1, 2, 3))], ["Attempt 1 started", "Done"]
    assert app.timeline(job_id) == [*before, "Moved to the dead letter queue", "Replayed", *after]
    assert RECOUNT not in app.page(job_id)
    conn.execute("delete from mdm.aa_audit_log")  # as its retention does
    assert app.timeline(job_id) == [*before, *after]
    assert RECOUNT in app.page(job_id)


def test_attempt_that_does_not_count_starts_again(app, conn):
    def export():
        if app.count() == 1:
            raise ValueError("down")

    job_id = app.start(export)
    app.run(job_id)
    conn.execute("update mdm.aa_job set attempts = 1")  # as after a crash for which the job was not to blame
    assert app.timeline(job_id) == ["Enqueued", "Attempt 1 failed", "Attempt 1 started again", "Done"]
