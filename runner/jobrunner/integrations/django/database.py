"""Compares a runner's database with Django's. If they differ, a job from one reads and writes the other's rows."""

import logging
import os
from contextlib import closing
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict
lazy from django import db
lazy from django.core.exceptions import ImproperlyConfigured

from jobrunner.client.default import DefaultConnection
from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn import connect_error
from jobrunner.db.dsn_function import DsnFunction, current_dsn
from jobrunner.db.parameters import libpq_dsn
from jobrunner.db.queries.process import database_identity
from jobrunner.db.session import Session
from jobrunner.errors import ConnectError, UsageError
from jobrunner.process.logs import event
from jobrunner.util.libpq_settings import with_address

ADDRESS_KEYS: Final = ("service", "host", "hostaddr", "port", "dbname", "user")


def check_djangos_database(target: Target) -> None:
    """Refuse a target that is not the database of the Django app. Without the app, warn unless it is in DATABASES.

    Raises UsageError, or ConnectError if the two databases cannot be compared.
    """
    _refuse_pghost_beside_service()
    if isinstance(target.dsn, DsnFunction) and target.dsn.is_djangos:
        return
    has_app = DefaultConnection.of_framework is not None
    try:
        difference = _find_difference(target)
    except psycopg.Error as error:
        if has_app:
            raise ConnectError(f"cannot compare the runner's database with Django's: {connect_error(error)}") from error
        return  # a database that is down must not keep the runner from starting, if its jobs may never use it
    if difference is None:
        return
    ours, theirs = difference
    if has_app:
        where = "one of that name on another server" if ours == theirs else theirs
        raise UsageError(
            f"the runner would take jobs from database {ours}, but Django uses {where}: point both at the same "
            "database, or name the queue's in JOBRUNNER['DATABASE']; with --database, let your settings read "
            "JOBRUNNER_DATABASE_NAME"
        )
    event(
        logging.WARNING,
        "django_database_differs",
        jobs_from=ours,
        django_uses=theirs,
        remedy="point DATABASES at the runner's database; with --database, choose by JOBRUNNER_DATABASE_NAME",
    )


def _refuse_pghost_beside_service() -> None:
    """Django's psycopg prefers the server of PGHOST to that of a service, unless it is a socket. We follow libpq."""
    variable = os.environ.get("PGHOST", "")
    if not variable or variable.startswith(("/", "@")):
        return
    for parameters in map(conninfo_to_dict, _django_dsns()):
        if "host" not in parameters and (host := with_address(parameters).get("host", variable)) != variable:
            raise UsageError(
                f"Django would connect to {variable}, from PGHOST, and the runner to {host}, from the service file: "
                "unset PGHOST, or set HOST in DATABASES"
            )


def _find_difference(target: Target) -> tuple[str, str] | None:
    """Return the names of the target and of Django's databases, unless the target is one of those."""
    dsns = _django_dsns()
    if not dsns or _address(current_dsn(target.dsn)) in map(_address, dsns):
        return None
    # Different addresses may lead to one database, for example through a pooler.
    ours = _identity(target)
    theirs = [_identity(detect(Target(dsn))) for dsn in dsns]
    return None if ours in theirs else (ours[0], ",".join(name for name, _ in theirs))


def _django_dsns() -> list[str]:
    app_connection = DefaultConnection.of_framework
    try:
        connections = [app_connection()] if app_connection else db.connections.all()
        return [libpq_dsn(each.get_connection_params()) for each in connections if each.vendor == "postgresql"]
    except ImproperlyConfigured:
        return []


def _address(dsn: str) -> list[object]:
    parameters = conninfo_to_dict(dsn)
    return [parameters.get(key) for key in ADDRESS_KEYS]


def _identity(target: Target) -> tuple[str, str]:
    with closing(Session(target, "start")) as session:
        return session.run(database_identity())
