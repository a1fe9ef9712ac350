"""Turns a database error into the one-line error with which a command exits."""

import psycopg

from jobrunner.db.call import explain, incomplete_schema_error, is_schema_incomplete
from jobrunner.db.dsn import connect_error, is_unreachable
from jobrunner.errors import JobrunnerError


def command_error(error: JobrunnerError | psycopg.Error) -> JobrunnerError:
    if isinstance(error, JobrunnerError):
        return error
    if is_unreachable(error):
        return connect_error(error)
    if is_schema_incomplete(error):
        return incomplete_schema_error(error)
    return JobrunnerError(explain(error))
