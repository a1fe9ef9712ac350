"""The option --database NAME=DSN, which applies a command to several databases."""

import io
import json
import os
import re
import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import partial, wraps
from typing import Any, Final

import psycopg

from jobrunner.cli.common import DATABASE_VARIABLE, Databases
from jobrunner.cli.failures import command_error
from jobrunner.cli.output import show_json
from jobrunner.cli.signatures import add_option
from jobrunner.db.dsn import FunctionName, checked_dsn
from jobrunner.errors import JobrunnerError, UsageError

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


def read_databases(options: list[str] | None, dsn: str | None) -> dict[str, str]:
    """Return the DSNs by name, or nothing if the option is not used. Errors never quote a DSN."""
    if dsn is not None:
        if options:
            flag = "--dsn-from" if isinstance(dsn, FunctionName) else "--dsn"
            raise UsageError(f"{flag} and --database cannot be combined: give every database as --database NAME=DSN")
        return {}
    source = "--database" if options else DATABASE_VARIABLE
    databases: dict[str, str] = {}
    for option in options or filter(str.strip, os.environ.get(DATABASE_VARIABLE, "").splitlines()):
        name, equals, value = option.strip().partition("=")
        if not equals or not NAME.fullmatch(name):
            raise UsageError(
                f"{source} must be NAME=DSN, with a name of up to 63 letters, digits, '_', '.' or '-': "
                "for example, north=postgresql://host/database"
            )
        if name in databases:
            raise UsageError(f"{source} has the name {name} twice: give each database its own name")
        databases[name] = checked_dsn(value, f"{source} {name}")
    return databases


def for_each_database(command: Callable[..., None]) -> Callable[..., None]:
    """Add --database to a subcommand that has the parameters `dsn` and `as_json`."""

    @wraps(command)
    def run(*, database: list[str] | None, dsn: str | None, **options: Any) -> None:
        # `migrate --sql` prints one file for all databases.
        databases = {} if options.get("sql") else read_databases(database, dsn)
        if not databases:
            command(dsn=dsn, **options)
            return
        calls = {name: partial(command, dsn=each, **options) for name, each in databases.items()}
        errors = _run_as_json(calls) if options["as_json"] else _run_as_text(calls)
        if errors:
            first = next(iter(errors.values()))
            raise type(first)("; ".join(f"database {name}: {error}" for name, error in errors.items()))

    add_option(run, "database", Databases, after="dsn")
    return run


def _run_as_text(calls: dict[str, partial[None]]) -> dict[str, JobrunnerError]:
    errors = {}
    for name, call in calls.items():
        print(f"== {name}", flush=True)
        error = _attempt(call)
        if error:
            errors[name] = error
            print("failed", flush=True)
    return errors


def _run_as_json(calls: dict[str, partial[None]]) -> dict[str, JobrunnerError]:
    errors = {}
    results = {}
    for name, call in calls.items():
        with redirect_stdout(io.StringIO()) as output:
            error = _attempt(call)
        if error:
            errors[name] = error
        results[name] = {"result": json.loads(output.getvalue() or "null"), "error": str(error) if error else None}
    show_json(results)
    sys.stdout.flush()
    return errors


def _attempt(call: Callable[[], None]) -> JobrunnerError | None:
    try:
        call()
    except (JobrunnerError, psycopg.Error) as error:
        return command_error(error)
    return None
