"""The database session of a command."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from psycopg.types.json import set_json_loads

from jobrunner import logs, schema
from jobrunner.cli.dsn_from import find_dsn
from jobrunner.db.call import explain
from jobrunner.db.connect import Target, detect
from jobrunner.db.display_json import load_for_display
from jobrunner.db.session import Session
from jobrunner.errors import JobrunnerError


@contextmanager
def open_session(dsn: str | None, role: str) -> Iterator[Session]:
    """Open a session for one command, and check the schema. A login that lacks `role` is told to ask for it."""
    logs.setup("text", logging.WARNING)
    session = Session(detect(Target(find_dsn(dsn))), "command")
    try:
        schema.require_schema(session.connection())
        set_json_loads(load_for_display, session.connection())
        yield session
    except psycopg.errors.InsufficientPrivilege as error:
        remedy = f"ask an administrator to grant {role} to this login"
        raise JobrunnerError(explain(error, {"42501": remedy})) from error
    finally:
        session.close()
