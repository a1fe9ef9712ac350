"""`manage.py jobrunner`: the jobrunner command, with the project's database and handlers."""

import io
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError
from django.core.management.base import OutputWrapper
from django.db import connections

from jobrunner import __version__
from jobrunner.cli.main import execute, main
from jobrunner.cli.run.supervise import CHILD_OPTION, run_child
from jobrunner.db.connect_failures import DsnError
from jobrunner.db.dsn import FUNCTION_VARIABLE, connect_error
from jobrunner.db.dsn_function import DsnFunction
from jobrunner.django.config import dsn_function, manage_py
from jobrunner.integrations.django.setup import APP
from jobrunner.process.launcher import launched_by, python

HELP_OPTIONS: Final = ("-h", "--help")


class Command(BaseCommand):
    """Passes on every argument that is not one of Django's own options."""

    help = "Run the project's jobs. Takes the options and subcommands of the jobrunner command."

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> Any:
        # No keywords of our own: packages such as django-configurations replace this method with one that takes none.
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        parser.allow_abbrev = False

        def parse_args(args: list[str]) -> Any:
            options, others = parser.parse_known_args([each for each in args if each not in HELP_OPTIONS])
            options.args = [*others, *(each for each in args if each in HELP_OPTIONS)]
            return options

        parser.parse_args = parse_args
        return parser

    def get_version(self) -> str:
        return __version__

    def print_help(self, prog_name: str, subcommand: str) -> None:
        execute(["--help"])

    def check(self, *args: Any, **kwargs: Any) -> None:
        """Run the checks in a supervisor's children too, since they import the URLs, but show warnings only once."""
        stderr: Any = self.stderr
        if CHILD_OPTION in sys.argv:
            self.stderr: Any = OutputWrapper(io.StringIO())
        try:
            super().check(*args, **kwargs)
        finally:
            self.stderr = stderr

    def handle(self, *args: str, **options: Any) -> None:
        if self._called_from_command_line:
            connections.close_all()  # the system checks may have connected
        if CHILD_OPTION in args:  # the supervisor has set the environment, which may name another database
            with launched_by(manage_py()):
                run_child()
        database, dsn = _project_database()
        with (
            _project_environment(list(args), dsn) as argv,
            launched_by(manage_py(_child_command(argv, args), database)),
        ):
            if self._called_from_command_line:
                main()
            code = execute(list(args))
        if code:
            raise CommandError(f"jobrunner exited with code {code}", returncode=code)


def _project_database() -> tuple[DsnFunction, str]:
    """Return the function for the project's DSN, and its first result. Raises CommandError."""
    try:
        database = dsn_function()
        return database, database()
    except ImproperlyConfigured as error:
        raise CommandError(str(error)) from error
    except DsnError as error:
        if isinstance(error.raised, ImproperlyConfigured):
            raise CommandError(str(error.raised)) from error.raised
        failure = connect_error(error)
        raise CommandError(str(failure), returncode=failure.exit_code) from error


def _child_command(argv: Sequence[str], arguments: Sequence[str]) -> list[str] | None:
    """Return a command that runs this script again with only Django's options, as runserver does for its child.

    Returns None if the script is not manage.py and was not given this command: it might do anything else again.
    """
    module = sys.modules["__main__"]
    name = getattr(module.__spec__, "name", "__main__")
    path = getattr(module, "__file__", "")  # unlike argv[0], it is still valid after a change of directory
    if not os.path.isfile(path):
        return None
    script = [*python(), path] if name == "__main__" else [*python(), "-m", name]
    if list(argv[1:2]) == ["jobrunner"]:
        return [*script, "jobrunner", *_without(argv[2:], arguments)]
    return [*script, "jobrunner"] if os.path.basename(path) == "manage.py" else None


def _without(arguments: Sequence[str], removed: Sequence[str]) -> list[str]:
    """Remove a subsequence."""
    waiting = list(removed)
    kept = []
    for each in arguments:
        if waiting and each == waiting[0]:
            del waiting[0]
        else:
            kept.append(each)
    return kept


@contextmanager
def _project_environment(arguments: list[str], dsn: str) -> Iterator[list[str]]:
    """Describe the project in the environment, where child processes find it too. Yields the original `sys.argv`."""
    modules = dict.fromkeys([APP, *os.environ.get("JOBRUNNER_HANDLERS", "").split()])
    variables = {
        "JOBRUNNER_DSN": dsn,
        "JOBRUNNER_HANDLERS": " ".join(modules),
        "PYTHONPATH": os.pathsep.join(_project_paths()),
    }
    previous = {name: os.environ[name] for name in (*variables, FUNCTION_VARIABLE) if name in os.environ}
    previous_argv = sys.argv
    os.environ.update(variables)
    os.environ.pop(FUNCTION_VARIABLE, None)  # it would win over JOBRUNNER_DSN
    sys.argv = ["jobrunner", *arguments]
    try:
        yield previous_argv
    finally:
        sys.argv = previous_argv
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(previous)


def _project_paths() -> list[str]:
    """Return the import path without the interpreter's own directories, which would break another Python."""
    own = tuple(os.path.normcase(os.path.join(prefix, "lib")) for prefix in (sys.prefix, sys.base_prefix))
    given = [sys.path[0], *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    return [path for path in sys.path if path in given or not os.path.normcase(path).startswith(own)]
