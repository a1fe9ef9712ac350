"""Passes a supervisor's database on to its children. A function cannot be sent, so each child finds it again."""

import os
from dataclasses import dataclass, field
from importlib import import_module
from typing import Final

from psycopg.conninfo import conninfo_to_dict

from jobrunner.cli.discovery import prepare_imports
from jobrunner.cli.dsn_from import find_dsn
from jobrunner.db.dsn import FunctionName
from jobrunner.db.dsn_function import Dsn, DsnFunction
from jobrunner.integrations.django import setup as django_setup
from jobrunner.integrations.green_threads import require_real_threads
from jobrunner.process import logs

ADDRESS_KEYS: Final = ("service", "host", "port", "dbname")


@dataclass(frozen=True, slots=True)
class DjangosDsn:
    """The database of `manage.py jobrunner`, as its backend described it when the command started."""

    text: str = field(repr=False)


type SentDsn = str | FunctionName | DjangosDsn


def for_child(dsn: Dsn) -> SentDsn:
    """Return what a supervisor sends."""
    if isinstance(dsn, str):
        return dsn
    assert isinstance(dsn, DsnFunction)
    require_real_threads()  # the function's module has been imported in this process too
    return DjangosDsn(os.environ["JOBRUNNER_DSN"]) if dsn.is_djangos else FunctionName(dsn.name)


def in_child(sent: SentDsn) -> Dsn:
    """Return the database that a supervisor has sent. Raises UsageError or DsnError."""
    if not isinstance(sent, DjangosDsn):
        return find_dsn(sent) if isinstance(sent, FunctionName) else sent
    if not (django_setup.is_set_up() or django_setup.is_used()):
        return sent.text
    with logs.kept():
        prepare_imports()
    of_django: DsnFunction = import_module("jobrunner.django.config").dsn_function()
    # In a test, only the supervisor's settings name the test database.
    return of_django if _address(of_django()) == _address(sent.text) else sent.text


def _address(dsn: str) -> list[object]:
    parameters = conninfo_to_dict(dsn)
    return [parameters.get(key) for key in ADDRESS_KEYS]
