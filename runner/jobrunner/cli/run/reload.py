"""--reload: runs the command in a child, and restarts it when a Python file below the current directory changes.

The child stays in the terminal's process group, so it can read from the terminal, and it gets Ctrl-C and the hangup.
"""

import os
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from time import sleep
from typing import Final

from jobrunner.cli.run.signals import FORWARDED, RELOADING, SIGNALS, on_stop_signal
from jobrunner.process.launcher import child_command, child_environ
from jobrunner.process.platforms import terminal_restored

TICK_SECONDS: Final = 0.3
WAKE_SECONDS: Final = 0.1  # until earlier signals are no longer pending, so that the main thread gets the next
LIFELINE: Final = "MDM_JOBS_LIFELINE"  # the child's end of a pipe that closes when its parent dies


def run_reloading(arguments: Sequence[str]) -> int:
    """Run `jobrunner` until it succeeds or is stopped, and return its exit code. After an error, wait for an edit."""
    command = [*child_command("-m", "jobrunner"), *(each for each in arguments if each != "--reload")]
    requests: list[int] = []  # the signals to forward. Not an Event, whose lock a signal handler must not take.
    with on_stop_signal(lambda: requests.append(FORWARDED)):
        while True:
            files = _files()
            with terminal_restored(), _started(command) as child:
                code = _watch(child, files, requests)
            while code and not requests and files == _files():
                sleep(TICK_SECONDS)
            if code == 0 or requests:
                return code or 0


def _watch(child: subprocess.Popen[bytes], files: dict[str, int], requests: Sequence[int]) -> int | None:
    """Return the child's exit code, or None after stopping it because of an edit."""
    forwarded = 0
    is_restarting = False
    while (code := _exit_code(child)) is None:
        if forwarded < len(requests):  # one at a time, because two signals of one type could arrive as one
            child.send_signal(requests[forwarded])
            forwarded += 1
        elif not requests and not is_restarting and files != _files():
            is_restarting = True
            _stop_at_once(child.pid)
    return None if is_restarting else code


def follow_parent() -> None:
    """In the child of --reload, stop when the parent dies. Anywhere else, do nothing."""
    if LIFELINE not in os.environ:
        return
    lifeline = int(os.environ.pop(LIFELINE))
    os.set_inheritable(lifeline, False)

    def wait() -> None:
        os.read(lifeline, 1)
        _stop_at_once(os.getpid())

    threading.Thread(target=wait, name="lifeline", daemon=True).start()


@contextmanager
def _started(command: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    lifeline, holder = os.pipe()
    environ = {name: value for name, value in child_environ().items() if name != "JOBRUNNER_RELOAD"}
    environ |= {RELOADING: "1", LIFELINE: str(lifeline)}
    try:
        yield subprocess.Popen(command, env=environ, pass_fds=[lifeline])
    finally:
        os.close(lifeline)
        os.close(holder)


def _stop_at_once(pid: int) -> None:
    """Make a runner release its jobs without a grace period. Two signals of one type could arrive as one."""
    for number in SIGNALS:
        os.kill(pid, number)
    # Another thread may have received both, while the main thread stays in a blocking call. This signal wakes it.
    sleep(WAKE_SECONDS)
    with suppress(ProcessLookupError):
        os.kill(pid, FORWARDED)


def _exit_code(child: subprocess.Popen[bytes]) -> int | None:
    """Wait briefly. Returns None if the child is still running."""
    try:
        return child.wait(TICK_SECONDS)
    except subprocess.TimeoutExpired:
        return None


def _files() -> dict[str, int]:
    """Return the Python files below the current directory with the times of their last changes."""
    found = {}
    for directory, inner, names in os.walk("."):
        inner[:] = [each for each in inner if each[0] not in "._" and not Path(directory, each, "pyvenv.cfg").exists()]
        for path in (os.path.join(directory, name) for name in names if name.endswith(".py")):
            found[path] = os.stat(path).st_mtime_ns if os.path.exists(path) else 0
    return found
