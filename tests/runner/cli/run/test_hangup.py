"""SIGHUP stops a runner gracefully, unless it is ignored or belongs to the application."""

import asyncio
import signal
import sys
from pathlib import Path

import pytest

from factories.jobs import enqueue, make_kind, statuses
from jobrunner import Jobs
from jobrunner.cli.run.signals import on_stop_signal
from runnerkit import INT, TERM, eventually, jobrunner

HUP = signal.SIGHUP
HANDLERS = """
import pathlib, time
from jobrunner import Jobs

jobs = Jobs()

@jobs.handler("hold")
def hold(ctx):
    pathlib.Path("started").touch()
    while not pathlib.Path("go").exists():
        if ctx.stopping:
            pathlib.Path("stopping").touch()
        time.sleep(0.01)
"""
OWN_HANDLER = """
import signal
signal.signal(signal.SIGHUP, lambda *_: pathlib.Path("reloaded").touch())
"""


@pytest.fixture(autouse=True)
def default_hangup():
    """The tests themselves may run under nohup."""
    before = signal.signal(HUP, signal.SIG_DFL)
    yield
    signal.signal(HUP, before)


@pytest.fixture
def project(conn, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("holding.py").write_text(HANDLERS)
    enqueue(conn, make_kind(conn, "hold"))


def started(dsn, *options):
    return jobrunner(dsn, "-m", "jobrunner", "--handlers", "holding", *options, program=sys.executable)


@pytest.mark.parametrize(
    ("signals", "requests"),
    [([HUP], 1), ([HUP, HUP], 1), ([TERM, HUP], 1), ([HUP, TERM], 1), ([HUP, TERM, INT], 2), ([TERM, TERM], 2)],
)
def test_hangup_starts_the_grace_period_and_never_ends_it(signals, requests):
    asked = []
    with on_stop_signal(lambda: asked.append(True)):
        for number in signals:
            signal.raise_signal(number)
    assert len(asked) == requests
    assert signal.getsignal(HUP) == signal.SIG_DFL


def test_ignored_hangup_stays_ignored():
    signal.signal(HUP, signal.SIG_IGN)
    with on_stop_signal(pytest.fail):
        assert signal.getsignal(HUP) == signal.SIG_IGN


def test_handler_that_the_application_sets_during_the_start_is_kept():
    reloads = []
    with on_stop_signal(pytest.fail):
        with on_stop_signal(sys.exit):
            signal.signal(HUP, lambda *_: reloads.append(True))
        signal.raise_signal(HUP)
    assert reloads == [True]


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--processes", "1"), ("--reload",)], ids=" ".join)
def test_hangup_lets_the_running_job_finish(conn, dsn, project, options):
    with started(dsn, *options) as command:
        eventually(Path("started").exists)
        command.signal(HUP)
        eventually(Path("stopping").exists)
        command.signal(HUP)
        Path("go").touch()
        assert command.end() == 0
    assert statuses(conn) == {"done": 1}


@pytest.mark.slow
def test_application_keeps_its_own_handler_of_the_hangup(conn, dsn, project):
    Path("holding.py").write_text(HANDLERS + OWN_HANDLER)
    with started(dsn) as command:
        eventually(Path("started").exists)
        command.signal(HUP)
        eventually(Path("reloaded").exists)
        Path("go").touch()
        enqueue(conn, "hold")
        eventually(lambda: statuses(conn) == {"done": 2})


@pytest.mark.slow
def test_runner_goes_on_after_a_signal_handler_that_outlasts_its_tick(conn, dsn, project):
    slow = "import signal\nsignal.signal(signal.SIGHUP, lambda *_: (time.sleep(0.5), pathlib.Path('go').touch()))"
    Path("holding.py").write_text(HANDLERS + slow)
    with started(dsn, "--drain") as command:
        eventually(Path("started").exists)
        command.signal(HUP)
        assert command.end() == 0
    assert statuses(conn) == {"done": 1}


def test_embedded_runner_leaves_the_hangup_alone(conn, dsn):
    jobs = Jobs()

    @jobs.handler
    def ship(): ...

    async def application():
        async with jobs.running(dsn):
            return signal.getsignal(HUP)

    assert asyncio.run(application()) == signal.SIG_DFL
