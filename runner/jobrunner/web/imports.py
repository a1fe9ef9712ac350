"""The import behind a job of the built-in kind bulk_import."""

import json
from typing import Any, Final
from uuid import UUID

from psycopg.errors import DatabaseError

from jobrunner.admin.queries.dashboard import show_import
from jobrunner.web.logins import Login

KIND: Final = "bulk_import"


def of_job(login: Login, job: Any) -> Any:
    """Return a job's import, or None if there is none that the login can read. The page does not depend on it."""
    if job.job_kind != KIND or "list_imports" not in login.who.may:
        return None
    try:
        import_id = UUID(str(json.loads(job.payload)["import_id"]))
        return next(iter(login.ask(show_import(import_id, job.tenant_id))), None)
    except ValueError, KeyError, TypeError, RecursionError, DatabaseError:
        return None
