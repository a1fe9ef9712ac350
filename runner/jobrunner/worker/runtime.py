"""What the threads of a runner share."""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from jobrunner.db.queries.process import Kinds
from jobrunner.db.reconnect import Backoff, OutageTracker
from jobrunner.db.shared import SharedSessions
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.faults.login_check import LoginCheck
from jobrunner.worker.leases import Leases
from jobrunner.worker.limits.local_rates import LocalRates
from jobrunner.worker.loop.event_loop import EventLoop
from jobrunner.worker.reporter import Reporter


@dataclass(frozen=True, slots=True)
class Runtime:
    """The parts of a runner that have no thread of their own. Each is safe to use from any thread."""

    config: RunnerConfig
    kinds: Kinds
    leases: Leases
    reporter: Reporter
    outages: OutageTracker
    event_loop: EventLoop
    shared_sessions: SharedSessions
    commit_backoff: Backoff  # delays jobs whose commit met a transient error
    login_check: LoginCheck
    rates: LocalRates
    retire_damaged: Callable[[], None]  # no further job starts in this process
    may_return_value: Callable[[str], bool]  # asks about the handler of a kind
    stopping: threading.Event = field(default_factory=threading.Event)  # the shutdown has begun
    stopped: threading.Event = field(default_factory=threading.Event)  # and the grace period is over
