"""Handlers that are programs in any language: the job comes on stdin, and the exit code says how the run ended."""

import asyncio
import json
import logging
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from functools import cache
from time import monotonic
from typing import IO, Any, Final

from jobrunner.errors import PermanentError, RateLimited, Snooze
from jobrunner.execution.outcome import VALUE_BYTES, DroppedResult
from jobrunner.model.job import Context, Handler, Job, Traits, set_traits
from jobrunner.process.logs import event, secrets_of
from jobrunner.process.platforms import SIGKILL, signal_group, unblock_pipe
from jobrunner.util.anonymous_file import anonymous_file

LATER: Final = 75  # EX_TEMPFAIL
NEVER: Final = 65  # EX_DATAERR
TERMINATED: Final = (-signal.SIGTERM, 128 + signal.SIGTERM)  # by the signal itself, or as a shell reports it
LATER_SECONDS: Final = 60.0
TERM_SECONDS: Final = 5.0  # from SIGTERM to SIGKILL
SIGNAL_SECONDS: Final = 1.0  # for the runner to notice a SIGTERM that was sent to both it and the program
POLL_SECONDS: Final = 0.05
ERROR_BYTES: Final = 2000  # kept from the end of stderr
OUTPUT_BYTES: Final = 1 << 20  # and of stdout
PIPE_BYTES: Final = 1 << 20  # the most that a pipe holds
# Reads a process group's ID, and kills the group when its input ends, as it does when the runner dies.
# If the runner dies before it sends the ID, Linux shows the group: the program's stderr is the guard's stdout.
GUARD: Final = """
    trap "" HUP INT TERM
    if read group; then
      read _
      kill -s KILL -- "-$group"
      exit
    fi
    for process in /proc/[0-9]*; do
      if [ "$process/fd/2" -ef "/proc/$$/fd/1" ] && read -r status <"$process/stat"; then
        set -- ${status##*) }
        kill -s KILL -- "-$3"
      fi
    done"""
# Lets the kernel kill the program itself, even before the guard knows its ID. Not every system has setpriv.
TIED: Final = ("setpriv", "--pdeathsig", "KILL", "--")


class ProgramFailed(Exception):
    """A program exited with a code other than 0, 65 or 75."""


class Tail:
    """A pipe that the event loop drains, keeping only the last bytes."""

    def __init__(self, size: int) -> None:
        self.truncated = False
        self._size = size
        self._kept = bytearray()
        self._reader, self.writer = os.pipe()
        self._loop = asyncio.get_running_loop()
        unblock_pipe(self._reader)
        self._loop.add_reader(self._reader, self._read)

    @property
    def text(self) -> str:
        return self._kept.decode("utf-8", "replace").strip()

    def close(self) -> None:
        """Read the rest, without waiting for a background process that still has the pipe open."""
        self._read()
        self._loop.remove_reader(self._reader)
        os.close(self._reader)
        os.close(self.writer)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            self._kept += os.read(self._reader, PIPE_BYTES)
        if len(self._kept) > self._size:
            self.truncated = True
            del self._kept[: -self._size]


def program(argv: Sequence[str]) -> Handler:
    """Make a handler that runs a program with these arguments."""

    async def run(job: Job, ctx: Context) -> object:
        # The input is a file, so that the program need not read it.
        with anonymous_file() as stdin, closing(Tail(OUTPUT_BYTES)) as stdout, closing(Tail(ERROR_BYTES)) as stderr:
            stdin.write(json.dumps(job._asdict(), default=_plain).encode())
            stdin.seek(0)
            code = await _run(argv, stdin, stdout, stderr)
        if code in TERMINATED and await _is_runner_stopping(ctx):
            raise Snooze(0, "the program was stopped together with the runner")
        if code == LATER:
            raise _postponement(stdout, stderr.text)
        if code == NEVER:
            raise PermanentError(stderr.text)
        if code:
            raise ProgramFailed(f"{f'exit code {code}' if code > 0 else f'signal {-code}'}: {stderr.text}")
        if stderr.text:
            secrets = secrets_of(ctx)
            ctx.logger.info(secrets.for_log(stderr.text) if secrets else stderr.text)
        return _result(stdout, ctx)

    set_traits(run, Traits(cleanup_seconds=TERM_SECONDS + 1))
    return run


async def _run(argv: Sequence[str], stdin: IO[bytes], stdout: Tail, stderr: Tail) -> int:
    """Run a program in its own process group and return its exit code. Cancellation stops the whole group."""
    with _guard(stderr.writer) as guard:
        starting = asyncio.ensure_future(
            asyncio.create_subprocess_exec(
                *_tied(), *argv, stdin=stdin, stdout=stdout.writer, stderr=stderr.writer, start_new_session=True
            )
        )
        try:
            # If the start were cancelled, asyncio would kill the program and leave its children running.
            process = await asyncio.shield(starting)
            if guard is not None:
                with suppress(BrokenPipeError):
                    guard.write(b"%d\n" % process.pid)
            return await process.wait()
        except asyncio.CancelledError:
            await _terminate(await starting)
            raise


@contextmanager
def _guard(program_stderr: int) -> Iterator[IO[bytes] | None]:
    """Run GUARD for the duration of the block and yield its input; None on a system without a shell."""
    if not os.path.exists("/bin/sh"):
        yield None
        return
    with subprocess.Popen(
        ["/bin/sh", "-c", GUARD], stdin=subprocess.PIPE, stdout=program_stderr, bufsize=0, start_new_session=True
    ) as guard:
        try:
            yield guard.stdin
        finally:
            guard.kill()


async def _terminate(process: asyncio.subprocess.Process) -> None:
    """Give every process of the group TERM_SECONDS to exit, then kill those that remain."""
    deadline = monotonic() + TERM_SECONDS
    try:
        _signal(process.pid, signal.SIGTERM)
        while _signal(process.pid, 0) and monotonic() < deadline:
            await asyncio.sleep(POLL_SECONDS)
    finally:
        _signal(process.pid, SIGKILL)
        await process.wait()


def _signal(group: int, number: int) -> bool:
    """Signal a process group. False if no process in it can be reached."""
    try:
        signal_group(group, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


async def _is_runner_stopping(ctx: Context) -> bool:
    deadline = monotonic() + SIGNAL_SECONDS
    while not ctx.stopping:
        if monotonic() > deadline:
            return False
        await asyncio.sleep(POLL_SECONDS)
    return True


@cache
def _tied() -> Sequence[str]:
    works = shutil.which(TIED[0]) and subprocess.run([*TIED, "true"], capture_output=True).returncode == 0
    return TIED if works else ()


def _postponement(stdout: Tail, reason: str) -> Snooze:
    """A last line of output such as {"rate_limited": "30", "per_tenant": true} also starts a cool-down."""
    with suppress(ValueError, RecursionError):
        answer = json.loads(stdout.text.rpartition("\n")[2])
        if isinstance(answer, dict) and answer.get("rate_limited", False) is not False:
            scope = {name: answer.get(name) is True for name in ("per_tenant", "per_lock_key")}
            return RateLimited(answer["rate_limited"], reason, **scope)
    return Snooze(LATER_SECONDS, reason)


def _result(stdout: Tail, ctx: Context) -> object:
    """Return the last line of the output, if it is JSON."""
    _, newline, line = stdout.text.rpartition("\n")
    if stdout.truncated and not newline:
        reason = f"the last line of the output has over {OUTPUT_BYTES} bytes; a result may have {VALUE_BYTES}"
        event(logging.WARNING, "result_dropped", **(ctx.logger.extra or {}), reason=reason)
        may_be_json = line.endswith(("}", "]", '"')) and "\r" not in line  # a progress bar is no lost result
        return DroppedResult.because(reason) if may_be_json else None
    try:
        return json.loads(line)
    except ValueError, RecursionError:
        return None


def _plain(value: Any) -> str:
    return value.isoformat() if isinstance(value, datetime) else str(value)
