"""Keeps the runner's short time limits from firing merely because the machine is busy."""

from collections.abc import Callable

import pytest

from jobrunner.worker import runner
from jobrunner.worker.background import heartbeat
from jobrunner.worker.background.announcer import Announcer
from jobrunner.worker.leases import Lease
from jobrunner.worker.run.watchdog import Watchdog

TIMEOUT_SECONDS = 20.0  # less than Serving.end waits


@pytest.fixture
def time_out_only(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[int], object]], None]:
    """Stop a job's clock at its start, except while a condition on its ID holds.

    A short handler_timeout would otherwise also hit handlers that have not started yet, or are not meant to hang.
    """
    check = Watchdog._check_timeout

    def install(condition: Callable[[int], object]) -> None:
        def check_if(self: Watchdog, lease: Lease, now: float) -> None:
            check(self, lease, now if condition(lease.row.id) else lease.started_at)

        monkeypatch.setattr(Watchdog, "_check_timeout", check_if)

    return install


@pytest.fixture
def frequent_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """Extend every lease at every tick. With a short stale_ttl instead, one late heartbeat would lose the job."""
    monkeypatch.setattr(heartbeat, "LONGEST_SECONDS", 0)


@pytest.fixture
def long_shutdown_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a stopping runner wait for the database to store its holds and releases."""
    hold = Announcer.hold_stuck_jobs
    monkeypatch.setattr(Announcer, "hold_stuck_jobs", lambda self, _: hold(self, TIMEOUT_SECONDS))
    monkeypatch.setattr(runner, "RELEASE_SECONDS", TIMEOUT_SECONDS)
