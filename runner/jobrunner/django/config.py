"""The JOBRUNNER setting, and the database that it names."""

from collections.abc import Sequence
from dataclasses import dataclass, fields
from functools import partial
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from jobrunner.process.launcher import Launcher
lazy from jobrunner.db.dsn_function import DsnFunction
lazy from jobrunner.db.parameters import libpq_dsn


@dataclass(frozen=True, slots=True)
class Config:
    """The keys of the JOBRUNNER setting, in lower case."""

    database: str = "default"
    no_roles: bool | None = None  # None: only if the login cannot create or use the roles
    discover: Sequence[str] = ("jobs", "tasks")
    modules: Sequence[str] = ()
    exclude: Sequence[str] = ()
    eager: bool = False


def config() -> Config:
    """Read the setting. Raises ImproperlyConfigured."""
    given = getattr(settings, "JOBRUNNER", {})
    known = [field.name.upper() for field in fields(Config)]
    for key, value in given.items():
        if key not in known:
            raise ImproperlyConfigured(f"JOBRUNNER has the unknown key {key!r}: use {', '.join(known)}")
        if key in ("DISCOVER", "MODULES", "EXCLUDE") and isinstance(value, str):
            raise ImproperlyConfigured(f"JOBRUNNER[{key!r}] must be a list: write [{value!r}]")
    found = Config(**{key.lower(): value for key, value in given.items()})
    if found.database not in connections:
        raise ImproperlyConfigured(f"JOBRUNNER['DATABASE'] is {found.database!r}: use a key of DATABASES")
    return found


def manage_py(child_command: Sequence[str] | None = None, database: DsnFunction | None = None) -> Launcher:
    """Return the commands that this project's users type."""
    alias = config().database
    option = "" if alias == DEFAULT_DB_ALIAS else f" --database {alias}"
    return Launcher("manage.py jobrunner", f"manage.py migrate{option}", child_command, database)


class QueueConnection:
    """The calling thread's connection to the database of the jobs. Like django.db.connection, it is a proxy."""

    def __getattr__(self, name: str) -> Any:
        return getattr(connection(), name)


def connection() -> Any:
    """Return this thread's connection to the database of the jobs. Raises ImproperlyConfigured."""
    found = connections[config().database]
    if found.vendor != "postgresql":
        raise ImproperlyConfigured(
            f"jobs need PostgreSQL, but DATABASES[{found.alias!r}] is {found.display_name}:"
            " change its ENGINE, or name another database in JOBRUNNER['DATABASE']"
        )
    return found


def dsn() -> str:
    """Return the connection string of that database. During tests it names the test database."""
    return _dsn_of(connection())


def dsn_function() -> DsnFunction:
    """Return a function that asks the backend again, since it may fetch a token for each connection."""
    return DsnFunction(partial(_dsn_of, connection()), "Django's database backend", is_djangos=True)


def _dsn_of(wrapper: Any) -> str:
    parameters = wrapper.get_connection_params()
    if role := wrapper.settings_dict["OPTIONS"].get("assume_role"):
        escaped = role.replace("\\", "\\\\").replace(" ", "\\ ")
        parameters["options"] = f"{parameters.get('options', '')} -c role={escaped}".strip()
    return libpq_dsn(parameters)
