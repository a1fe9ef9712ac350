"""Notices when the recording of outcomes stands still, so that the runner starts no jobs that it cannot record.

The cause may be any, such as a log handler that blocks or a commit that hangs. So this thread neither uses the database
nor waits for the log, and it only looks whether another thread is still at the same step.
"""

import logging
import sys
import threading
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic
from types import FrameType
from typing import Final

from jobrunner.process.logs import event

TICK_SECONDS: Final = 0.25
# A tick that takes twice as long shows that the whole process was held up: suspended, starved, or behind the GIL. It
# counts for little, because the other threads had no more turns than this one.
LATE_TICK_SECONDS: Final = 0.02
PAUSE_SECONDS: Final = 1.0  # claims wait for a step that takes longer, which costs little if it ends soon after
STALL_SECONDS: Final = 5.0  # the runner says that it has stalled
BLOCKED_LOG_SECONDS: Final = 15.0  # longer than the runner's own output waits for its reader
STALLED: Final = "the recording of outcomes has stalled"
REMEDY: Final = "look for a log that blocks, or a commit that hangs; the runner resumes by itself"


class StallWatch(threading.Thread):
    """Other threads read its public attributes."""

    def __init__(self, steps: Callable[[], Iterable[Hashable | None]]) -> None:
        """`steps` returns an object for each step that is under way. None stands for an idle thread."""
        super().__init__(name="stall-watch", daemon=True)
        self.pauses_claims = False
        self.is_stalled = False
        self.on_blocked_log: Callable[[], None] = lambda: None  # called at each tick while the main loop hangs in it
        self._steps = steps
        self._main_loop = 0
        self._seconds: dict[Hashable, float] = {}  # by step
        self._stopped = threading.Event()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch during a with block, which the thread of the runner's main loop enters."""
        self._main_loop = threading.get_ident()
        self.start()
        try:
            yield
        finally:
            self._stopped.set()
            self.join()

    def run(self) -> None:
        ticked_at = monotonic()
        while not self._stopped.wait(TICK_SECONDS):
            previous_at = ticked_at
            ticked_at = monotonic()
            self.tick(ticked_at - previous_at)

    def tick(self, seconds: float) -> None:
        """Add the time since the last tick to the steps that were under way then too."""
        if seconds > 2 * TICK_SECONDS:
            seconds = LATE_TICK_SECONDS
        log_call = _log_call(self._main_loop)  # the main loop passes on the outcomes of jobs that time out
        steps = filter(None, [*self._steps(), log_call])
        self._seconds = {step: self._seconds.get(step, -seconds) + seconds for step in steps}
        longest_seconds = max(self._seconds.values(), default=0.0)
        was_stalled = self.is_stalled
        self.pauses_claims = longest_seconds >= PAUSE_SECONDS
        self.is_stalled = longest_seconds >= STALL_SECONDS
        if self.is_stalled and not was_stalled:
            _log_aside(logging.ERROR, "claims_stopped", error=STALLED, remedy=REMEDY)
        elif was_stalled and not self.is_stalled:
            _log_aside(logging.INFO, "claims_resumed")
        if self._seconds.get(log_call, 0.0) >= BLOCKED_LOG_SECONDS:
            self.on_blocked_log()


def _log_call(thread_id: int) -> FrameType | None:
    """Return the call in which a thread is passing a record to the log's handlers, if it is."""
    frame = sys._current_frames().get(thread_id)
    while frame is not None and frame.f_code is not logging.Logger.handle.__code__:
        frame = frame.f_back
    return frame


def _log_aside(level: int, name: str, **fields: str) -> None:
    with suppress(RuntimeError):  # no further thread can start
        threading.Thread(target=event, args=[level, name], kwargs=fields, name="stall-log", daemon=True).start()
