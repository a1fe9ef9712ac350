"""Turns the fields of a form into a job filter, and reads a page of matching jobs."""

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from psycopg.errors import DatabaseError, QueryCanceled

from jobrunner.admin.formatting import instant
from jobrunner.admin.queries.dashboard import find_imports, job_kinds, search_jobs
from jobrunner.errors import UsageError
from jobrunner.web import imports
from jobrunner.web.logins import Login

PAGE_SIZE: Final = 50
FIRST_SECONDS: Final = 0.08
FURTHER_SECONDS: Final = 1.5
AUTOMATIC_ROUNDS: Final = 8  # how often the browser continues a search that has found nothing
TIME_KEYS: Final = ("completed_after", "completed_before")
FILTER_KEYS: Final = ("job_kind", "task", "status", "tenant", "tenant_id", "last_error", "similar_error", *TIME_KEYS)
GROUP_KEYS: Final = ("batch", "parent", "wait")
STATE_KEYS: Final = ("delayed", "retrying", "needs_signal")
SEARCH_KEYS: Final = ("q", "no_tenant", *GROUP_KEYS, *STATE_KEYS)  # these select jobs for lists, not bulk actions
SCOPES: Final = {
    "": "Task, key or value",
    "idempotency_key": "Idempotency key",
    "lock_key": "Lock key",
    "payload": "Argument (name=value)",
}
FIELD: Final = re.compile(r"([^=]*[^=\s])\s*=\s*([^=].*)")


@dataclass(frozen=True, slots=True)
class Page:
    """The jobs found, and the key at which to continue if there may be more."""

    jobs: list[Any]
    next_key: str | None
    timed_out: bool
    imports: Sequence[Any] = ()  # found by their file's name, which their jobs do not have


def filter_of(fields: Mapping[str, str]) -> dict[str, Any]:
    """Return the filter that lists and bulk actions share. Empty fields are ignored. Raises UsageError."""
    filter = {key: fields[key] for key in FILTER_KEYS if fields.get(key) or (key == "similar_error" and key in fields)}
    return filter | {key: instant(filter[key], past=True).isoformat() for key in TIME_KEYS if key in filter}


def tenant_of(fields: Mapping[str, str]) -> UUID | None:
    """Return the tenant of a search whose fields have passed `tenancy.choose`."""
    tenant = fields.get("tenant") or fields.get("tenant_id")
    return UUID(tenant) if tenant else None


def form_values(login: Login, fields: Mapping[str, str]) -> dict[str, Any]:
    """Return what job_search.html needs to show these fields."""
    return {
        "form": {key: text for key, text in fields.items() if text or key == "similar_error"},
        "all_kinds": [kind.job_kind for kind in login.ask_seldom(job_kinds())],
        "scopes": SCOPES,
    }


def find(login: Login, fields: Mapping[str, str], *, is_text: bool = False) -> Page:
    """Read one page. The first responds quickly; a continued search takes more time.

    With `is_text`, an equals sign in the query does not follow an argument's name.
    """
    filter = filter_of(fields) | {key: fields[key] for key in GROUP_KEYS if fields.get(key)}
    filter |= {key: True for key in STATE_KEYS if fields.get(key)}
    if fields.get("no_tenant"):
        filter["tenant_id"] = None
    query = fields.get("q", "").strip()
    scope = fields.get("in", "")
    before = json.loads(fields["before"]) if fields.get("before") else None
    budget = FIRST_SECONDS if before is None else FURTHER_SECONDS
    terms = {"text": query} if is_text else _terms(query, scope)
    rows = login.ask(search_jobs(filter | terms, limit=PAGE_SIZE, before=before, budget_seconds=budget))
    timed_out = bool(rows) and rows[-1].job_id is None
    next_key = json.dumps(rows[-1].key) if timed_out or len(rows) == PAGE_SIZE else None
    if query and not scope and before is None and next_key:
        # An index finds a whole idempotency key, even in jobs that the scan did not reach.
        with suppress(QueryCanceled):  # it takes a probe for each tenant and kind
            rows += login.ask(search_jobs(filter | {"idempotency_key": query}, limit=PAGE_SIZE, budget_seconds=0))
    jobs = {row.job_id: row for row in rows if row.job_id is not None}
    return Page(list(jobs.values()), next_key, timed_out, _imports(login, fields, query) if query and not scope else ())


def _imports(login: Login, fields: Mapping[str, str], text: str) -> Sequence[Any]:
    """The table may be a platform's own. If it is slow or unreadable, the jobs still appear."""
    is_wanted = fields.get("job_kind", "") in ("", imports.KIND) and not fields.get("no_tenant")
    if is_wanted and "find_imports" in login.who.may:
        with suppress(DatabaseError):
            return login.ask(find_imports(text, tenant_of(fields)))
    return ()


def _terms(query: str, scope: str) -> dict[str, Any]:
    if not query:
        return {}
    if scope in ("idempotency_key", "lock_key"):
        return {scope: query}
    field = FIELD.fullmatch(query)
    if field:
        return {"payload": {field[1]: field[2]}}
    if scope == "payload":
        raise UsageError("To search by argument, enter name=value, such as order_id=4711.")
    return {"text": query}
