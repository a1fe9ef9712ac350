"""Writes to a pipe, socket or terminal, and drops lines instead of waiting long for a reader that has stalled."""

import io
import logging
import os
import threading
from contextlib import suppress
from time import monotonic
from typing import Any, Final

from jobrunner.process.logs import event
from jobrunner.process.platforms import after_fork, reopen_without_waiting, wait_for_sockets

PATIENCE_SECONDS: Final = 10.0
CHUNK_BYTES: Final = 4096  # a pipe that has any room takes so many without waiting, and keeps them together


class PatientWriter:
    """Stands in for the `write` method of a file."""

    def __init__(self, file: io.FileIO, name: str) -> None:
        self._write = file.write
        self._descriptor = file.fileno()
        self._name = name
        # Another process can take the room that this one has just seen, so it is safer to write without waiting. The
        # stream itself must keep blocking, because other programs share it.
        self._twin = reopen_without_waiting(self._descriptor)
        after_fork(self.close)  # a child that closes its descriptors would give the twin's number to another file
        self._original = os.fstat(self._descriptor)
        self._is_dropping = False
        self._is_mid_line = False
        self._dropped_lines = 0

    def write(self, data: Any) -> int:
        """Write or drop all of the data."""
        whole = bytes(data)
        if self._is_dropping:
            if not self._has_room(0):
                self._dropped_lines += whole.count(b"\n")
                return len(whole)
            self._is_dropping = False
            if self._is_mid_line:
                self._send(b"\n")
        self._send(whole)
        return len(whole)

    def close(self) -> None:
        twin = self._twin
        self._twin = None
        if twin is not None:
            with suppress(OSError):  # the application has closed it
                os.close(twin)

    def report(self) -> None:
        """Log how many lines were dropped since the last call, if any."""
        lines = self._dropped_lines
        if lines:
            self._dropped_lines -= lines
            event(logging.WARNING, "output_discarded", stream=self._name, reason="its reader stalled", lines=lines)

    def _send(self, data: bytes) -> None:
        rest = memoryview(data)
        progressed_at = monotonic()
        while rest:
            if count := self._write_some(rest):
                self._is_mid_line = rest[count - 1] != ord("\n")
                rest = rest[count:]
                progressed_at = monotonic()
            elif not self._has_room(progressed_at + PATIENCE_SECONDS - monotonic()):
                self._dropped_lines += bytes(rest).count(b"\n")
                self._is_dropping = True
                with suppress(RuntimeError):  # no further thread can start
                    threading.Thread(target=self._report_later, name="output-report", daemon=True).start()
                return

    def _write_some(self, data: memoryview) -> int:
        """Return how many bytes the stream has taken without waiting. It may have been pointed elsewhere meanwhile."""
        if self._twin is None or not os.path.samestat(os.fstat(self._descriptor), self._original):
            return (self._write(data[:CHUNK_BYTES]) or 0) if self._has_room(0) else 0
        try:
            return os.write(self._twin, data)
        except BlockingIOError:
            return 0

    def _has_room(self, seconds: float) -> bool:
        """A stream that has failed counts too, so that the write raises."""
        return bool(wait_for_sockets(seconds, write=[self._descriptor]))

    def _report_later(self) -> None:
        """A write cannot log, because it may be part of a log line itself."""
        while self._is_dropping and not self._has_room(1):
            pass
        self.report()
