"""Handlers that are programs in any language: the job comes on stdin, and the exit code says how the run ended."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import cache
from tempfile import TemporaryFile
from typing import IO, Any, Final

from jobrunner.errors import PermanentError, Snooze
from jobrunner.handler.outcome import to_json
from jobrunner.job import Context, Handler, Job

LATER: Final = os.EX_TEMPFAIL  # 75
NEVER: Final = os.EX_DATAERR  # 65
LATER_SECONDS: Final = 60.0
TERM_SECONDS: Final = 5.0  # from SIGTERM to SIGKILL
ERROR_BYTES: Final = 2000  # of the end of stderr
RESULT_BYTES: Final = 1 << 20
# Lets the kernel kill a program when the runner dies. The program may be missing, or be a smaller one of that name.
TIED: Final = ("setpriv", "--pdeathsig", "KILL", "--")


class ProgramFailed(Exception):
    """A program ended with another exit code than 0, 65 and 75."""


def program(argv: Sequence[str]) -> Handler:
    """Make a handler of a program and its arguments."""

    async def run(job: Job, ctx: Context) -> object:
        # Files, since a pipe that nobody reads or writes would hold up the program.
        with TemporaryFile() as given, TemporaryFile() as out, TemporaryFile() as err:
            given.write(json.dumps(job._asdict(), default=_plain).encode())
            given.seek(0)
            code = await _run(argv, given, out, err)
            said = _end_of(err, ERROR_BYTES)
            if code == LATER:
                raise Snooze(LATER_SECONDS, said)
            if code == NEVER:
                raise PermanentError(said)
            if code:
                raise ProgramFailed(f"{f'exit code {code}' if code > 0 else f'signal {-code}'}: {said}")
            if said:
                ctx.logger.info(said)
            return _result(_end_of(out, RESULT_BYTES))

    return run


async def _run(argv: Sequence[str], given: IO[bytes], out: IO[bytes], err: IO[bytes]) -> int:
    """Run a program to its end, and return its exit code; stop it when the job is taken away."""
    process = await asyncio.create_subprocess_exec(
        *_tied(), *argv, stdin=given, stdout=out, stderr=err, start_new_session=True
    )
    try:
        return await process.wait()
    except asyncio.CancelledError:
        try:
            _signal(process.pid, signal.SIGTERM)
            with suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), TERM_SECONDS)
        finally:
            _signal(process.pid, signal.SIGKILL)
            await process.wait()
        raise


def _signal(group: int, number: signal.Signals) -> None:
    """Send a signal to a program and to what it has started."""
    with suppress(ProcessLookupError):
        os.killpg(group, number)


@cache
def _tied() -> Sequence[str]:
    """Return the words before a program that let it die with the runner; none where the machine has no such means."""
    able = shutil.which(TIED[0]) and subprocess.run([*TIED, "true"], capture_output=True).returncode == 0
    return TIED if able else ()


def _end_of(file: IO[bytes], size: int) -> str:
    """Read the last bytes of a file."""
    file.seek(max(0, file.seek(0, os.SEEK_END) - size))
    return file.read().decode("utf-8", "replace").strip()


def _result(text: str) -> object:
    """Return the last line that a program has printed, if it is JSON that can be stored."""
    try:
        value = json.loads(text.rpartition("\n")[2])
        to_json(value, "the last line")
    except (ValueError, RecursionError, PermanentError):
        return None
    return value


def _plain(value: Any) -> str:
    return value.isoformat() if isinstance(value, datetime) else str(value)
