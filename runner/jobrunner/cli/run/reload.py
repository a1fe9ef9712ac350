"""--reload: runs the command in a child, and restarts it when a Python file below the current directory changes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from jobrunner.cli.run.signals import on_stop_signal
from jobrunner.cli.run.startup import RELOADING

TICK_SECONDS: Final = 0.3


def run_reloading(arguments: Sequence[str]) -> int:
    """Run `jobrunner` until it succeeds or is stopped, and return its exit code. After an error, wait for an edit."""
    environ = {name: value for name, value in os.environ.items() if name != "JOBRUNNER_RELOAD"}
    environ[RELOADING] = "1"
    command = [sys.executable, "-P", "-m", "jobrunner", *(each for each in arguments if each != "--reload")]
    over = threading.Event()
    while True:
        files = _files()
        child = subprocess.Popen(command, env=environ, process_group=0)  # we forward Ctrl-C, so it arrives only once

        def end(child: subprocess.Popen[bytes] = child) -> None:
            over.set()
            child.terminate()

        with on_stop_signal(end):
            while (code := _exit_code(child)) is None and (over.is_set() or files == _files()):
                pass
            if code is None:
                child.terminate()
                child.send_signal(signal.SIGINT)  # the second signal: running jobs are released at once
                child.wait()
            elif code == 0:
                return 0
            while code and files == _files() and not over.wait(TICK_SECONDS):
                pass
            if over.is_set():
                return code or 0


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
