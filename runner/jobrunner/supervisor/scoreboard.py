"""Shared memory in which a child lists its running handlers.

The child writes an entry before it calls the handler, so the supervisor can read it even if the child never runs Python
again. Unlike a message, this costs no system call. Times come from the monotonic clock, which processes share.
"""

import mmap
import struct
import threading
from collections.abc import Hashable
from math import inf
from time import monotonic
from typing import Final, NamedTuple

CAPACITY: Final = 65_536  # well above the highest concurrency plus stuck handlers; unused pages take no memory
ENTRY: Final = struct.Struct("qqqdddqq")  # the fields of Running, without cancelled_at
BLOCKED_BY_OTHERS: Final = struct.Struct("q")  # the last of them
# The memory starts with an array of doubles, each of which is written atomically: five numbers, then one state for
# each entry. The state is FREE, infinity while the handler may run, or the time of its cancellation.
STOP_REQUESTS: Final = 0
STARTS: Final = 1
USED_ENTRIES: Final = 2
PREDECESSORS_WORKERS: Final = 3
IS_SLOT_FULL: Final = 4
STATES: Final = 5
FREE: Final = 0.0
ENTRIES_OFFSET: Final = (STATES + CAPACITY) * 8
SIZE_BYTES: Final = ENTRIES_OFFSET + CAPACITY * ENTRY.size


class Running(NamedTuple):
    """A handler that has started and not stopped. Infinity stands for no timeout, and for not cancelled."""

    job_id: int
    lease_no: int
    thread_id: int
    started_at: float
    timeout_seconds: float
    cleanup_seconds: float  # what the handler needs after its deadline, however short the grace period is
    shares_call: int  # 1 if a bulk handler runs for it and for other jobs
    blocked_by_others: int  # 1 if it is late because another job has blocked the event loop
    cancelled_at: float

    @property
    def timeout_at(self) -> float:
        return self.started_at + self.timeout_seconds

    @property
    def deadline(self) -> float:
        """When the handler should stop."""
        return min(self.timeout_at, self.cancelled_at)


class Scoreboard:
    """Maps a file of SIZE_BYTES. The supervisor writes `stop_requests` and the predecessors, the child the rest."""

    def __init__(self, fd: int) -> None:
        self._memory = mmap.mmap(fd, SIZE_BYTES)
        self._numbers = memoryview(self._memory).cast("d")
        self._lock = threading.Lock()
        self._indexes: dict[Hashable, int] = {}
        self._free: list[int] = []

    @property
    def stop_requests(self) -> int:
        """How many signals the supervisor has received."""
        return int(self._numbers[STOP_REQUESTS])

    @stop_requests.setter
    def stop_requests(self, count: int) -> None:
        self._numbers[STOP_REQUESTS] = count

    @property
    def starts(self) -> int:
        """How many handlers have started so far."""
        return int(self._numbers[STARTS])

    @property
    def predecessors_workers(self) -> int:
        """How many workers the retiring children that this one replaces still need."""
        return int(self._numbers[PREDECESSORS_WORKERS])

    @property
    def is_slot_full(self) -> bool:
        """Whether so many of them are left that this child could not be replaced before its exit."""
        return bool(self._numbers[IS_SLOT_FULL])

    def note_predecessors(self, *, workers: int, is_slot_full: bool) -> None:
        self._numbers[PREDECESSORS_WORKERS] = workers
        self._numbers[IS_SLOT_FULL] = is_slot_full

    def add(
        self,
        key: Hashable,
        job_id: int,
        lease_no: int,
        timeout_seconds: float | None,
        cleanup_seconds: float,
        *,
        shares_call: bool,
    ) -> None:
        """List a handler that the calling thread is about to run."""
        fields = (job_id, lease_no, _thread_id(), monotonic(), timeout_seconds or inf, cleanup_seconds, shares_call, 0)
        with self._lock:
            index = self._free.pop() if self._free else len(self._indexes)
            self._indexes[key] = index
            ENTRY.pack_into(self._memory, ENTRIES_OFFSET + index * ENTRY.size, *fields)
            self._numbers[STATES + index] = inf
            self._numbers[USED_ENTRIES] = len(self._indexes) + len(self._free)
            self._numbers[STARTS] += 1

    def cancel(self, key: Hashable, *, blocked_by_others: bool) -> None:
        with self._lock:
            if key in self._indexes:
                index = self._indexes[key]
                BLOCKED_BY_OTHERS.pack_into(
                    self._memory, ENTRIES_OFFSET + (index + 1) * ENTRY.size - BLOCKED_BY_OTHERS.size, blocked_by_others
                )
                self._numbers[STATES + index] = monotonic()

    def remove(self, key: Hashable) -> None:
        with self._lock:
            if key in self._indexes:
                index = self._indexes.pop(key)
                self._numbers[STATES + index] = FREE
                self._free.append(index)

    def running(self) -> list[Running]:
        """Return the entries. It reads twice, to leave out those that are being rewritten."""
        return sorted(self._read() & self._read())

    def _read(self) -> set[Running]:
        states = self._numbers[STATES : STATES + int(self._numbers[USED_ENTRIES])]
        return {
            Running._make((*ENTRY.unpack_from(self._memory, ENTRIES_OFFSET + index * ENTRY.size), state))
            for index, state in enumerate(states)
            if state != FREE
        }


def _thread_id() -> int:
    return threading.current_thread().native_id or 0
