"""Creates, renames, limits and purges an application's tenants."""

from typing import Any, Final

from jobrunner.api.granted import checked_text, query_granted
from jobrunner.client.default import DefaultConnection, is_database_handle
from jobrunner.client.queries import CREATE_TENANT, PURGE_TENANT, RENAME_TENANT, SET_TENANT_LIMIT
from jobrunner.model.settings import SharedLimit, checked_tenant_id
from jobrunner.payload.encoding import dump
from jobrunner.util.durations import parse_rate

MAX_LIMIT: Final = 1_000_000
NO_TENANT: Final = "tenant_id must be a UUID, got None: if it is the key of a new row, flush that first"


def resolve(default: DefaultConnection, transaction: Any, tenant_id: Any) -> tuple[Any, str | None]:
    """Return the connection and tenant of a method that is called with both, or with only the tenant."""
    if tenant_id is None and (transaction is None or is_database_handle(transaction)):
        raise ValueError(NO_TENANT)
    transaction, tenant_id = default.pair(transaction, tenant_id)
    return transaction, checked_tenant_id(tenant_id)


def resolve_with(default: DefaultConnection, transaction: Any, tenant_id: Any, last: Any) -> tuple[Any, Any, Any]:
    """Like `resolve`, for a method that takes another positional argument after the tenant."""
    if last is None and transaction is not None and not is_database_handle(transaction):
        return *resolve(default, None, transaction), tenant_id
    return *resolve(default, transaction, tenant_id), last


def create(transaction: Any, tenant_id: str | None, name: str) -> Any:
    """Run `Jobs.create_tenant`."""
    checked_text("name", str(name))
    arguments = dump({"tenant_id": tenant_id, "name": name})
    return query_granted(transaction, CREATE_TENANT, arguments, any, writes="tenant created")


def rename(transaction: Any, tenant_id: str | None, name: str) -> Any:
    """Run `Jobs.rename_tenant`."""
    arguments = dump({"tenant_id": tenant_id, "name": checked_text("name", name)})
    return query_granted(transaction, RENAME_TENANT, arguments, any, writes="name set", needs="rename_tenant")


def set_limit(
    transaction: Any, tenant_id: str | None, target: object, *, max_running: Any, max_rate: Any, burst: Any
) -> Any:
    """Run `Jobs.set_tenant_limit`. An Ellipsis leaves its setting as it is."""
    name = target.name if isinstance(target, SharedLimit) else getattr(target, "job_kind", target)
    if not isinstance(name, str):
        raise TypeError(f"the tenant must be followed by a kind, a shared limit or its name, got {target!r}")
    settings: dict[str, float | None] = {}
    if max_running is not ...:
        settings["max_running"] = None if max_running is None else _count("max_running", max_running, least=0)
    if max_rate is not ...:
        settings["rps"] = None if max_rate is None else _per_second(max_rate)
    if burst is not None:
        if settings.get("rps") is None:  # alone, it would create a rate
            raise ValueError("burst has no effect without max_rate: pass both")
        settings["burst"] = _count("burst", burst, least=1)
    if not settings:
        raise TypeError("set_tenant_limit() needs max_running or max_rate: pass None to remove that override")
    arguments = dump({"tenant_id": tenant_id, "name": checked_text("the name", name), "settings": settings})
    return query_granted(
        transaction, SET_TENANT_LIMIT, arguments, lambda rows: None, writes="limit set", needs="set_tenant_limit"
    )


def purge(transaction: Any, tenant_id: str | None, reason: str) -> Any:
    """Run `Jobs.purge_tenant`."""
    if not checked_text("reason", reason).strip():
        raise ValueError('reason is empty: give one for the audit log, such as "account closed"')
    arguments = dump({"tenant_id": tenant_id, "reason": reason})
    return query_granted(
        transaction, PURGE_TENANT, arguments, lambda rows: rows[0], writes="purge made", needs="cancel_and_purge_tenant"
    )


def _count(name: str, value: object, *, least: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not least <= value <= MAX_LIMIT:
        raise ValueError(f"{name} must be an integer from {least} to {MAX_LIMIT:,}, got {value!r}")
    return value


def _per_second(rate: object) -> float:
    per_second = parse_rate(str(rate))
    if per_second > MAX_LIMIT:
        raise ValueError(f"max_rate must be at most {MAX_LIMIT}/s, got {rate!r}")
    return per_second
