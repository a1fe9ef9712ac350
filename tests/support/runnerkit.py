"""Starts runners: in this process with a test's handlers, or as the real command with those of a module."""

import logging
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from time import monotonic, sleep
from typing import Any

import pytest
from psycopg.conninfo import make_conninfo

from jobrunner.db.connect import Target
from jobrunner.model.job import Handler
from jobrunner.worker.config import Mode, RunnerConfig
from jobrunner.worker.metrics.meter import Meter
from jobrunner.worker.reporter import Reporter
from jobrunner.worker.runner import Runner
from preloaded import Fork, can_fork

COMMAND = Path(sys.executable).with_name("jobrunner")
TESTS = Path(__file__).parent
PATH = os.pathsep.join([str(TESTS), *filter(None, [os.environ.get("PYTHONPATH")])])
# The environment of a process whose memory a test measures or limits. bin/test makes malloc take it in large steps.
DEFAULT_MALLOC = {"GLIBC_TUNABLES": ""}


def eventually(condition: Callable[[], Any], seconds: float = 90, every: float | None = None) -> Any:
    """Wait until the condition returns a true value, and return it. The limit only guards against a hang.

    A row, key, file or port that does not exist yet counts as false. Without `every`, a long wait looks less
    often, which leaves the CPU to what it waits for.
    """
    began = monotonic()
    while True:
        absent = None
        try:
            if found := condition():
                return found
        except (LookupError, FileNotFoundError, ConnectionRefusedError) as error:
            absent = error
        waited = monotonic() - began
        if waited >= seconds:
            raise AssertionError(f"not within {seconds} s: {condition}") from absent
        sleep(min(0.02 + waited / 25, 0.1) if every is None else every)


def nobody(tally: Reporter) -> None:
    """Watch nothing."""


def drain(
    dsn: str, handlers: Mapping[str, Handler], *, meter: Meter | None = None, pooler: bool = False, **plan: Any
) -> Reporter:
    """Run a runner in this process until nothing is due, unless the options say otherwise."""
    options: dict[str, Any] = {"concurrency": 1, "mode": Mode.DRAIN, **plan}
    pool = Runner(RunnerConfig(target=Target(dsn, pooler), handlers=handlers, **options), meter)
    pool.prepare()
    pool.run(nobody)
    return pool.reporter


class Serving:
    """A runner that serves in a thread of this process."""

    def __init__(self, pool: Runner) -> None:
        self.pool = pool
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        try:
            self.pool.run(nobody)
        except BaseException as error:
            self.error = error

    @property
    def tally(self) -> Reporter:
        """What became of its jobs."""
        return self.pool.reporter

    def start(self) -> None:
        self._thread.start()

    def signal(self) -> None:
        """Ask it to end, as a SIGTERM does."""
        self.pool.stop()

    def end(self, seconds: float = 30) -> None:
        """Wait until it has ended."""
        self._thread.join(seconds)
        assert not self._thread.is_alive(), "the pool does not end"

    def stop(self, seconds: float = 30) -> None:
        """Ask it to end, and wait for the end."""
        self.signal()
        self.end(seconds)


@contextmanager
def serving(dsn: str, handlers: Mapping[str, Handler], **plan: Any) -> Iterator[Serving]:
    """A runner that serves in this process during a with block."""
    where = Target(dsn)
    options: dict[str, Any] = {"target": where, "concurrency": 1, "grace_seconds": 5.0, "listen": where, **plan}
    pool = Runner(RunnerConfig(handlers=handlers, **options))
    pool.prepare()
    found = Serving(pool)
    found.start()
    try:
        yield found
    finally:
        found.stop()


class Command:
    """A `jobrunner` process; what it writes goes to files."""

    def __init__(self, dsn: str, *arguments: str, program: str | Path = COMMAND, **environ: str) -> None:
        self._out = tempfile.NamedTemporaryFile("w+")  # noqa: SIM115
        self._err = tempfile.NamedTemporaryFile("w+")  # noqa: SIM115
        clean = {name: value for name, value in os.environ.items() if not name.startswith(("PG", "JOBRUNNER_DSN"))}
        argv, env = [str(program), *arguments], {**clean, "JOBRUNNER_DSN": dsn, "PYTHONPATH": PATH, **environ}
        if program == COMMAND and can_fork(env):
            self.process = Fork(argv, env, self._out.name, self._err.name)
        else:
            self.process = subprocess.Popen(argv, stdout=self._out, stderr=self._err, stdin=subprocess.DEVNULL, env=env)

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def out(self) -> str:
        return _text(self._out)

    @property
    def log(self) -> str:
        return _text(self._err)

    def events(self, name: str) -> list[str]:
        """The log lines of an event."""
        return [line for line in self.log.splitlines() if re.match(rf"\S+ \w+ {name}( |$)", line)]

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def end(self, seconds: float = 60) -> int:
        """Wait for the end, and return the exit code."""
        return self.process.wait(seconds)

    def close(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait(30)
        self._out.close()
        self._err.close()


def _text(file: Any) -> str:
    """Read the whole file without moving the offset, which the writing process shares."""
    written = os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0)
    return written.decode(errors="replace").replace("\r\n", "\n")


@contextmanager
def jobrunner(dsn: str, *arguments: str, **environ: str) -> Iterator[Command]:
    """A `jobrunner` process for the time of a with block, killed at the end; SIGTERM is the test's business."""
    command = Command(dsn, *arguments, **environ)
    try:
        yield command
    except BaseException:
        print(f"exit code {command.process.poll()}, stdout:\n{command.out}\nstderr:\n{command.log}")
        raise
    finally:
        command.close()


def hurried(dsn: str, *arguments: str) -> AbstractContextManager[Command]:
    """A `jobrunner` process whose clock runs ten times as fast: what it does every 30 seconds it does after three."""
    slow_to_time_out = make_conninfo(dsn, connect_timeout=100)
    return jobrunner(slow_to_time_out, *arguments, PYTHONPATH=os.pathsep.join([str(TESTS / "hurry"), PATH]))


def run(dsn: str, *arguments: str, seconds: float = 120, **environ: str) -> tuple[int, str, str]:
    """Run a `jobrunner` command to its end: exit code, stdout, stderr."""
    with jobrunner(dsn, *arguments, **environ) as command:
        return command.end(seconds), command.out, command.log


def said(lines: pytest.LogCaptureFixture, name: str) -> list[dict[str, Any]]:
    """The fields of the lines of an event."""
    return [vars(record)["fields"] for record in lines.records if record.getMessage() == name]


def faults(log: str) -> str:
    """What a log says from the first fault of the runner itself on; the tracebacks of handlers are indented."""
    found = re.search(r"^(Traceback|\S+ \w+ thread_died)", log, re.MULTILINE)
    return log[max(0, found.start() - 200) :][:3000] if found else ""


def options(kinds: Sequence[str], *more: str) -> list[str]:
    """The options of a runner of the test handlers."""
    return ["--kinds", ",".join(kinds), "--handlers", "handlers.basic", *more]


TERM, INT, KILL = signal.SIGTERM, signal.SIGINT, signal.SIGKILL


def logged(lines: pytest.LogCaptureFixture) -> str:
    """Return all that a log handler could print of the records: their messages, attributes and exceptions."""
    formatter = logging.Formatter()
    return "\n".join(f"{formatter.format(each)} {vars(each)}" for each in lines.records)
