"""Finds the tenant that somebody means, and names the tenants that an action concerns.

Only pages accept part of a name. Their links carry the tenant's ID, and actions match a tenant exactly.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from jobrunner.admin.queries import tenants
from jobrunner.web.logins import Login

MATCHES: Final = 20
NAMED: Final = 5  # in a confirmation


@dataclass(frozen=True, slots=True)
class Choice:
    """The tenant that a page is about, and the page's fields with its ID. If the text is unclear, what it may mean."""

    fields: Mapping[str, Any]
    tenant: Any = None
    candidates: list[Any] | None = None


def search(login: Login, text: str) -> list[Any]:
    """Return the tenant with this ID, or else those whose name contains the text."""
    if not text.strip():
        return []
    return _with_id(login, text) or login.ask(tenants.with_name_like(text.strip(), MATCHES))


def choose(login: Login, fields: Mapping[str, Any]) -> Choice:
    """Resolve the field `tenant`, which has an ID, a name or part of a name."""
    text = fields.get("tenant", "").strip()
    others = {key: fields[key] for key in fields if key != "tenant"}
    if not text:
        return Choice(others, next(iter(_with_id(login, fields.get("tenant_id", ""))), None))
    others.pop("tenant_id", None)
    others.pop("no_tenant", None)
    found = search(login, text)
    best = [each for each in found if each.tenant_name == text] or found
    if len(best) == 1:
        return Choice(others | {"tenant": str(best[0].tenant_id)}, best[0])
    if not found and (tenant_id := _uuid(text)):  # jobs can outlive their tenant
        return Choice(others | {"tenant_id": str(tenant_id)})
    return Choice(fields, candidates=found)


def concerned(login: Login, fields: Mapping[str, str], job_ids: Sequence[int] = ()) -> list[Any]:
    """Return the tenants of the jobs that an action would change, or else of what its fields name."""
    job_ids = job_ids or [int(each) for each in fields.get("job_id", "").split(",") if each]
    if job_ids:
        found = login.ask(tenants.of_jobs(job_ids))
        return found if any(each.tenant_id for each in found) else []
    if fields.get("endpoint"):
        return login.ask(tenants.of_endpoint(UUID(fields["endpoint"])))
    return _with_id(login, fields.get("tenant") or fields.get("tenant_id", ""))


def names(found: Sequence[Any]) -> str:
    """Name the first few tenants, and count the others."""
    first = ", ".join(str(each.tenant_name or each.tenant_id or "no tenant") for each in found[:NAMED])
    return f"{first} and {len(found) - NAMED:,} more" if len(found) > NAMED else first


def _with_id(login: Login, text: str) -> list[Any]:
    tenant_id = _uuid(text)
    return login.ask(tenants.with_id(tenant_id)) if tenant_id else []


def _uuid(text: str) -> UUID | None:
    try:
        return UUID(text.strip())
    except ValueError:
        return None
