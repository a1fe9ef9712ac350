"""Finds, cancels and retries jobs for an application, which may confine each call to one tenant."""

from collections.abc import Iterable
from typing import Any, Final

from jobrunner.api.granted import checked_text, query_granted
from jobrunner.api.status import TenantFilter, read_status
from jobrunner.client.queries import CANCEL, CANCEL_OF_TENANT, FIND, RETRY
from jobrunner.client.transaction import query
from jobrunner.model.settings import checked_job_id, checked_tenant_id
from jobrunner.payload.encoding import dump

PAGE_SIZE: Final = 50
MAX_PAGE_SIZE: Final = 10_000
STATUSES: Final = {name: name for name in ("pending", "running", "done", "dlq", "failed")} | {
    "dead": "dlq",
    "cancelled": "failed",
}


def find(
    transaction: Any, *, ids: object, tenant_id: TenantFilter, kind: object, status: object, before: object, limit: Any
) -> Any:
    """Run `Jobs.find`. Its arguments may come from a URL, so none of them can abort the transaction."""
    if ids is None and tenant_id is ...:
        raise TypeError("find() needs ids or tenant_id: for jobs without a tenant, pass tenant_id=None")
    wanted = _of_tenant(tenant_id)
    if ids is not None:
        wanted["job_ids"] = [checked_job_id(each, "each of ids") for each in _listed(ids)]
        if len(wanted["job_ids"]) > MAX_PAGE_SIZE:
            raise ValueError(f"one call takes at most {MAX_PAGE_SIZE:,} ids: split them into several calls")
    if kind is not None:
        wanted["job_kinds"] = [checked_text("kind", getattr(each, "job_kind", each)) for each in _listed(kind)]
    if status is not None:
        wanted["statuses"] = [_stored_status(each) for each in _listed(status)]
    if before is not None:
        wanted["before"] = checked_job_id(before, "before")
    if limit is None:
        limit = PAGE_SIZE if ids is None else MAX_PAGE_SIZE
    if type(limit) is not int or not 1 <= limit <= MAX_PAGE_SIZE:
        raise ValueError(f"limit must be an integer from 1 to {MAX_PAGE_SIZE:,}, got {limit!r}")
    arguments = dump({"wanted": wanted, "size": limit})
    return query_granted(transaction, FIND, arguments, lambda rows: list(map(read_status, rows)), needs="get_jobs")


def cancel(transaction: Any, job_id: object, tenant_id: TenantFilter, reason: str | None) -> Any:
    """Run `Jobs.cancel`. Without a tenant it needs no other function, and leaves the driver's errors as they are."""
    if tenant_id is ...:
        arguments = dump({"job_id": checked_job_id(job_id), "reason": reason})
        return query(transaction, CANCEL, arguments, any)
    arguments = _action(job_id, tenant_id, reason)
    return query_granted(transaction, CANCEL_OF_TENANT, arguments, any, writes="cancellation made", needs="cancel_job")


def retry(transaction: Any, job_id: object, tenant_id: TenantFilter, reason: str | None) -> Any:
    """Run `Jobs.retry`."""
    arguments = _action(job_id, tenant_id, reason)
    return query_granted(transaction, RETRY, arguments, any, writes="retry requested", needs="retry_job")


def _action(job_id: object, tenant_id: TenantFilter, reason: str | None) -> str:
    reason = None if reason is None else checked_text("reason", reason)
    action = {"job_id": checked_job_id(job_id), "reason": reason, "any_tenant": tenant_id is ...}
    return dump(action | _of_tenant(tenant_id))


def _of_tenant(tenant_id: TenantFilter) -> dict[str, Any]:
    return {} if tenant_id is ... else {"tenant_id": checked_tenant_id(tenant_id)}


def _listed(given: object) -> Iterable[Any]:
    return given if isinstance(given, Iterable) and not isinstance(given, str | bytes) else [given]


def _stored_status(status: str) -> str:
    if status not in STATUSES:
        raise ValueError(f"status must be one of {', '.join(STATUSES)}, got {status!r}")
    return STATUSES[status]
