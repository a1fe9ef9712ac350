"""`manage.py jobrunner`: the jobrunner command, with the project's database and handlers."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management import BaseCommand, CommandError
from django.db import connections

from jobrunner import __version__
from jobrunner.cli.main import execute, main
from jobrunner.django.config import dsn


class Command(BaseCommand):
    """Passes on every argument that is not one of Django's own options."""

    help = "Run the project's jobs. Takes the options and subcommands of the jobrunner command."

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> Any:
        parser = super().create_parser(prog_name, subcommand, add_help=False, allow_abbrev=False, **kwargs)

        def parse_args(args: list[str]) -> Any:
            options, others = parser.parse_known_args(args)
            options.args = others
            return options

        parser.parse_args = parse_args
        return parser

    def get_version(self) -> str:
        return __version__

    def print_help(self, prog_name: str, subcommand: str) -> None:
        execute(["--help"])

    def handle(self, *args: str, **options: Any) -> None:
        with _project_environment(list(args)):
            if self._called_from_command_line:
                connections.close_all()  # the system checks may have connected
                main()
            code = execute(list(args))
        if code:
            raise CommandError(f"jobrunner exited with code {code}", returncode=code)


@contextmanager
def _project_environment(arguments: list[str]) -> Iterator[None]:
    """Describe the project in the environment, where the children of --processes and --reload find it too."""
    try:
        variables = {
            "JOBRUNNER_DSN": dsn(),
            "JOBRUNNER_HANDLERS": f"jobrunner.django {os.environ.get('JOBRUNNER_HANDLERS', '')}".strip(),
            "PYTHONPATH": os.pathsep.join(_project_paths()),
        }
    except ImproperlyConfigured as error:
        raise CommandError(str(error)) from error
    previous = {name: os.environ[name] for name in variables if name in os.environ}
    previous_argv = sys.argv
    os.environ.update(variables)
    sys.argv = ["jobrunner", *arguments]
    try:
        yield
    finally:
        sys.argv = previous_argv
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(previous)


def _project_paths() -> list[str]:
    """Return the import path without the interpreter's own directories, which would break another Python."""
    own = tuple(os.path.join(prefix, "lib") for prefix in (sys.prefix, sys.base_prefix))
    given = [sys.path[0], *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    return [path for path in sys.path if path in given or not path.startswith(own)]
