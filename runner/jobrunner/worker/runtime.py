"""What the threads of a runner share."""

from __future__ import annotations

import threading
from dataclasses import dataclass, field

from jobrunner.db.backoff import Backoff, OutageTracker
from jobrunner.db.shared import SharedSessions
from jobrunner.worker.loop.event_loop import EventLoop


@dataclass(frozen=True, slots=True)
class Runtime:
    """What the contexts of all jobs share."""

    outages: OutageTracker
    event_loop: EventLoop
    shared_sessions: SharedSessions
    commit_backoff: Backoff  # delays jobs whose commit met a transient error
    stopping: threading.Event = field(default_factory=threading.Event)  # the shutdown has begun
    stopped: threading.Event = field(default_factory=threading.Event)  # and the grace period is over
