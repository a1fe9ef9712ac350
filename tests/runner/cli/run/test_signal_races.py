"""A signal can arrive at any moment, also while the handler of another one is running."""

import signal
import subprocess
import sys
from itertools import count

import pytest

from jobrunner.cli.run.signals import FORWARDED, RELOADING, exit_on_stop_signal, on_stop_signal
from runnerkit import INT, TERM

HUP = signal.SIGHUP
RELOAD_UNDER_SIGNALS = """
import signal, sys
from jobrunner.cli.run.reload import run_reloading

def terminate_if_handled(*_):
    if callable(signal.getsignal(signal.SIGTERM)):
        signal.raise_signal(signal.SIGTERM)

sys.setprofile(terminate_if_handled)
run_reloading(["--concurrency", "many"])
"""


@pytest.fixture(autouse=True)
def all_signals_handled(monkeypatch):
    monkeypatch.setenv(RELOADING, "1")
    before = {each: signal.signal(each, signal.SIG_DFL) for each in (HUP, FORWARDED)}  # nohup ignores SIGHUP
    yield
    for each, handler in before.items():
        signal.signal(each, handler)


def requests_when_interrupted(first, second, step):
    """Send `second` at a step of the handling of `first`. Return None if that has fewer steps."""
    asked = []
    steps = count()

    def trace(frame, event, argument):
        frame.f_trace_opcodes = True
        if next(steps) == step:
            signal.raise_signal(second)
        return trace

    before = sys.gettrace()
    with on_stop_signal(lambda: asked.append(True)):
        sys.settrace(trace)
        try:
            signal.raise_signal(first)
        finally:
            sys.settrace(before)
    return len(asked) if next(steps) > step else None


@pytest.mark.parametrize(
    ("first", "second", "requests"),
    [(TERM, INT, 2), (TERM, TERM, 2), (INT, FORWARDED, 1), (FORWARDED, INT, 1), (TERM, HUP, 1), (HUP, TERM, 1)],
)
def test_signal_during_the_handling_of_another_counts_as_if_it_came_later(first, second, requests):
    steps = count()
    results = iter(lambda: requests_when_interrupted(first, second, next(steps)), None)
    assert set(results) == {requests}


def test_signal_right_after_an_exit_is_passed_on_without_another_exit(monkeypatch):
    monkeypatch.setattr("jobrunner.cli.run.signals.CLEANUP_SECONDS", 3600)
    asked = []
    with exit_on_stop_signal(lambda: asked.append(True)):
        with pytest.raises(SystemExit):
            signal.raise_signal(TERM)
        signal.raise_signal(INT)
    assert len(asked) == 2


@pytest.mark.slow
def test_reload_ends_whenever_its_signal_arrives(tmp_path):
    ended = subprocess.run([sys.executable, "-c", RELOAD_UNDER_SIGNALS], cwd=tmp_path, timeout=60, check=False)
    assert ended.returncode == 0
