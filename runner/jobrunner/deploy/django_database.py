"""Compares a runner's database with Django's. If they differ, a job from one reads and writes the other's rows."""

from __future__ import annotations

import logging
from contextlib import closing, suppress
from importlib import import_module
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from jobrunner.client.default import DefaultConnection
from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn_function import DsnFunction, current_dsn
from jobrunner.db.parameters import libpq_dsn
from jobrunner.db.queries.process import database_identity
from jobrunner.db.session import Session
from jobrunner.logs import event

ADDRESS_KEYS: Final = ("service", "host", "hostaddr", "port", "dbname", "user")


def warn_of_other_database(target: Target) -> None:
    """Log a warning unless the target is the database of the Django app or, without the app, one of DATABASES."""
    if isinstance(target.dsn, DsnFunction) and target.dsn.is_djangos:
        return
    dsns = _django_dsns()
    with suppress(psycopg.Error):  # a database that is down must not keep the runner from starting
        if not dsns or _address(current_dsn(target.dsn)) in map(_address, dsns):
            return
        # Different addresses may lead to one database, for example through a pooler.
        ours = _identity(target)
        theirs = [_identity(detect(Target(dsn))) for dsn in dsns]
        if ours not in theirs:
            event(
                logging.WARNING,
                "django_database_differs",
                jobs_from=ours[0],
                django_uses=",".join(name for name, _ in theirs),
                remedy="point DATABASES at the runner's database; with --database, choose by JOBRUNNER_DATABASE_NAME",
            )


def _django_dsns() -> list[str]:
    app_connection = DefaultConnection.of_framework
    try:
        connections = [app_connection()] if app_connection else import_module("django.db").connections.all()
        return [libpq_dsn(each.get_connection_params()) for each in connections if each.vendor == "postgresql"]
    except import_module("django.core.exceptions").ImproperlyConfigured:
        return []


def _address(dsn: str) -> list[object]:
    parameters = conninfo_to_dict(dsn)
    return [parameters.get(key) for key in ADDRESS_KEYS]


def _identity(target: Target) -> tuple[str, str]:
    with closing(Session(target, "start")) as session:
        return session.run(database_identity())
