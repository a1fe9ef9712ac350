"""How the command was started. Under manage.py, its child processes start the same way, and remedies say so."""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

# Where a remedy goes on after `migrate`, it is about an option that only our own command has.
_DEPLOY_COMMAND: Final = re.compile(r"`jobrunner (migrate( --engine| --handlers [^`]+)?`(?=$|;)|kinds --register`)")
_TRACING_FOLDER: Final = os.path.join("opentelemetry", "instrumentation", "auto_instrumentation")


@dataclass(frozen=True, slots=True)
class Launcher:
    """A program that runs `jobrunner` as one of its commands."""

    name: str  # what a user types instead of `jobrunner`
    deploy: str  # what a user types to install the schema and register the kinds
    command: Sequence[str] | None = None  # starts it again; None if that is impossible
    database: Callable[[], str] | None = None  # returns the project's DSN, which wins over the environment's


_active: list[Launcher] = []
_is_whole_program = False


def note_whole_program() -> None:
    """Record that the process ends with the command, unlike one that has called Django's `call_command`."""
    global _is_whole_program
    _is_whole_program = True


def is_whole_program() -> bool:
    return _is_whole_program


@contextmanager
def launched_by(launcher: Launcher) -> Iterator[None]:
    """Use a launcher during a with block, in all threads."""
    _active.append(launcher)
    try:
        yield
    finally:
        _active.remove(launcher)


def child_command(*standalone: str) -> list[str]:
    """Return the launcher's command, or else one that runs this Python with the arguments `standalone`."""
    if _active and _active[-1].command:
        return list(_active[-1].command)
    return [*python(), "-P", *standalone]


def child_environ() -> dict[str, str]:
    """Return the environment in which `child_command` starts as this process did.

    `opentelemetry-instrument` works through a folder in PYTHONPATH, which its older versions and manage.py remove.
    """
    environ = dict(os.environ)
    folder = os.path.dirname(getattr(sys.modules.get("sitecustomize"), "__file__", None) or "")
    if folder.endswith(_TRACING_FOLDER):
        paths = [folder, *environ.get("PYTHONPATH", "").split(os.pathsep)]
        environ["PYTHONPATH"] = os.pathsep.join(dict.fromkeys(filter(None, paths)))
    return environ


def launchers_database() -> Callable[[], str] | None:
    """Return the function for the DSN of the launcher's project, if there is one."""
    return _active[-1].database if _active else None


def python() -> list[str]:
    """Return the command of this interpreter with its options, such as -W and -X, as multiprocessing does."""
    options: list[str] = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
    return [sys.executable, *options]


def reworded(message: str, *, repairs: bool = False) -> str:
    """Replace each `jobrunner ...` in a message with what the launcher's users type.

    Advice that `repairs` keeps our own `migrate`, because the launcher's leaves a current schema alone.
    """
    if not _active:
        return message
    launcher = _active[-1]
    if not repairs:
        message = _DEPLOY_COMMAND.sub(lambda _: f"`{launcher.deploy}`", message)
    return message.replace("`jobrunner ", f"`{launcher.name} ")
