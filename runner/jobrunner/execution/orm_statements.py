"""Lets the application's own connections recover from a prepared statement that a migration has outdated.

psycopg forgets its prepared statements at a rollback. In autocommit mode there is none, so the error would come back in
every later job. The ORMs' error hooks, in `orm_errors.py` and `deploy/django_setup.py`, therefore call this.
"""

from typing import Any


def expire_after_error(connection: Any) -> None:
    """Make a driver's connection prepare its statements again, if it is psycopg's and in autocommit mode."""
    if getattr(connection, "prepare_threshold", None) is not None and connection.autocommit:
        from jobrunner.db.libpq import expire_prepared  # the users of other drivers may lack psycopg

        expire_prepared(connection)
