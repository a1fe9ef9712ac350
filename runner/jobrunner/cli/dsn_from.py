"""The option --dsn-from MODULE:FUNCTION, which every command with --dsn has."""

import os
from collections.abc import Callable
from functools import wraps
from typing import Any

from jobrunner.cli.common import DsnFrom
from jobrunner.cli.signatures import add_option
from jobrunner.db.dsn import FunctionName, function_name, resolve_dsn
from jobrunner.db.dsn_function import Dsn
from jobrunner.errors import UsageError
from jobrunner.process import logs
from jobrunner.util.signatures import signature_of
lazy from jobrunner.cli.discovery import prepare_imports


def find_dsn(option: str | None) -> Dsn:
    """Return the database of a command, given its parameter `dsn`. Raises UsageError."""
    if function_name(option, os.environ) is None:
        return resolve_dsn(option, os.environ)
    with logs.kept():
        prepare_imports()
        return resolve_dsn(option, os.environ)


def either(dsn: str | None, dsn_from: str | None) -> str | None:
    """Return the value of --dsn, or that of --dsn-from as a FunctionName. Raises UsageError if both are given."""
    if dsn_from is None:
        return dsn
    if dsn is not None:
        raise UsageError("--dsn and --dsn-from cannot be combined: choose one")
    return FunctionName(dsn_from)


def with_dsn_from(command: Callable[..., None]) -> Callable[..., None]:
    """Add --dsn-from to a subcommand that has the parameter `dsn`, which then gets the value of either option."""
    parameters = signature_of(command).parameters
    if "dsn" not in parameters or "dsn_from" in parameters:
        return command

    @wraps(command)
    def run(*, dsn: str | None, dsn_from: str | None, **options: Any) -> None:
        command(dsn=either(dsn, dsn_from), **options)

    add_option(run, "dsn_from", DsnFrom, after="dsn")
    return run
