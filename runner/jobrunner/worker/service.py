"""The base of a runner's background threads: each has its own connection, and retries during an outage."""

import threading

import psycopg

from jobrunner.db.reconnect import Backoff, OutageTracker
from jobrunner.db.session import Session
from jobrunner.worker.config import RunnerConfig


class Service(threading.Thread):
    """A thread that calls `turn` repeatedly until `stop_event` is set."""

    def __init__(
        self,
        name: str,
        config: RunnerConfig,
        outages: OutageTracker,
        *,
        lock_seconds: float = 0,
        is_durable: bool = True,
    ) -> None:
        super().__init__(name=name, daemon=True)
        self.stop_event = threading.Event()
        self.session = Session(config.target, name, lock_seconds=lock_seconds, is_durable=is_durable)
        self.sessions = [self.session]
        self.backoff = Backoff(outages)

    def run(self) -> None:
        """Take turns. A database error ends a turn, and is followed by a pause."""
        while not self.stop_event.is_set():
            try:
                self.turn()
                self.backoff.reset()
            except psycopg.Error as error:
                self.backoff.wait(error, self.stop_event)
                self.wake()  # the interrupted work is still due
        self.close()

    def turn(self) -> None:
        """Do what is due, or wait until something is."""
        raise NotImplementedError

    def stop(self) -> None:
        """Let the thread exit after its current turn. From any thread."""
        self.stop_event.set()
        self.wake()

    def wake(self) -> None:
        """End the wait of a turn. From any thread."""

    def close(self) -> None:
        """Close the connections."""
        for session in self.sessions:
            session.close()
