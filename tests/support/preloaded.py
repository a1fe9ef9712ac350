"""Starts the command `jobrunner` as a fork of a process that has imported it, which takes a tenth of the time.

The fork has its own environment, directory and files, and exits as any Python program does. A command whose environment
would change how Python starts needs a new interpreter, and so does every command if MDM_NEW_INTERPRETERS is set.
"""

import atexit
import gc
import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import redirect_stderr
from functools import cache
from importlib import invalidate_caches
from io import StringIO
from pkgutil import iter_modules
from time import monotonic, sleep

READ_AT_START = ("PYTHON", "GLIBC_", "LD_", "LANG", "LC_", "TZ", "PSYCOPG_", "PROMETHEUS_", "OPENSSL_")
ORIGINAL_ENVIRON = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}


class Parent:
    """The process that forks. It answers each line of JSON with another."""

    def __init__(self):
        self._lock = threading.Lock()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen([sys.executable, __file__], env=ORIGINAL_ENVIRON, text=True, **pipes)
        atexit.register(self._close)
        self.modules = set(self.ask("modules"))

    def ask(self, *request):
        with self._lock:
            print(json.dumps(request, default=os.fspath), file=self._process.stdin, flush=True)
            return json.loads(self._process.stdout.readline())

    def _close(self):
        with self._process:
            self._process.kill()


parent = cache(Parent)


class Fork:
    """A running command, with as much of subprocess.Popen as the tests use. `out` and `err` are names of files."""

    def __init__(self, argv, environ, out, err):
        self.args = [os.fsdecode(argument) for argument in argv]
        self.returncode = None
        self._parent = parent()
        self._lock = threading.Lock()
        self.pid = self._parent.ask("start", self.args, environ, os.getcwd(), out, err)

    def poll(self):
        with self._lock:
            if self.returncode is None:
                self.returncode = self._parent.ask("poll", self.pid)
            return self.returncode

    def wait(self, timeout):
        deadline = monotonic() + timeout
        while self.poll() is None:
            if monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.args, timeout)
            sleep(0.05)
        return self.returncode

    def send_signal(self, number):
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)


def can_fork(environ):
    """Return whether a new interpreter in this environment would import the same modules, with the same settings."""
    changed = {name for name, _ in environ.items() ^ ORIGINAL_ENVIRON.items()} - {"PYTHONPATH"}
    if sys.platform != "linux" or environ.get("MDM_NEW_INTERPRETERS"):
        return False
    if any(name.startswith(READ_AT_START) for name in changed):
        return False
    added = {module.name for module in iter_modules(_search_path(environ))}
    return added.isdisjoint({"sitecustomize", *parent().modules})


def _search_path(environ):
    return [os.path.abspath(folder) for folder in os.fspath(environ["PYTHONPATH"]).split(os.pathsep) if folder]


def _preload():
    from jobrunner.cli import main

    gc.disable()
    main.preload([])
    with redirect_stderr(StringIO()):
        main.execute(["--concurrency", "many"])  # typer imports much when it parses its first value
    gc.freeze()


def _serve():
    """Answer requests until the tests end. Only a fork returns, with the arguments of its request."""
    for line in sys.stdin:
        match json.loads(line):
            case ["modules"]:
                answer = list(sys.modules)
            case ["start", *arguments]:
                if (answer := os.fork()) == 0:
                    return arguments
            case ["poll", pid]:
                ended, status = os.waitpid(pid, os.WNOHANG)
                answer = os.waitstatus_to_exitcode(status) if ended else None
        print(json.dumps(answer), flush=True)
    sys.exit()


def _run_command(argv, environ, directory, out, err):
    from jobrunner.__main__ import main

    for number, (path, mode) in enumerate([(os.devnull, "r"), (out, "a"), (err, "a")]):
        with open(path, mode) as file:
            os.dup2(file.fileno(), number)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environ)
    sys.argv = argv
    sys.path[:0] = [os.path.dirname(argv[0]), *_search_path(environ)]
    invalidate_caches()
    main()


if __name__ == "__main__":
    del sys.path[0]  # this folder
    _preload()
    _run_command(*_serve())
