"""What operators can ask about the mail of the built-in kind email_send."""

from collections.abc import Sequence
from typing import Any, Final
from uuid import UUID

from jobrunner.db.call import Call, function_call

COLUMNS: Final = """job_id, job_status, tenant_id, tenant_name, recipient, subject, status,
    case when isfinite(at) then at end as at, error, suppression, details -> 'will_retry' as will_retry"""


def list_emails(
    *, address: str | None = None, job_id: int | None = None, tenant_id: UUID | None = None, limit: int
) -> Call[list[Any]]:
    """Return the mails to an address, or the recipients of a job. MJ007 for an address if recipients are redacted."""
    return function_call("list_emails", list, COLUMNS, address=address, job_id=job_id, tenant_id=tenant_id, limit=limit)


def emails_of_jobs(address: str, job_ids: Sequence[int]) -> Call[list[Any]]:
    """Return the mails of these jobs to an address, including those that no runner has tried."""
    return Call(
        f"""select {COLUMNS}
            from unnest(%(job_ids)s::bigint[]) j (id), mdm.list_emails(p_job_id => j.id)
            where lower(recipient) = lower(%(address)s)""",
        list,
        {"address": address, "job_ids": list(job_ids)},
        named=True,
    )


def find_suppressions(address: str, tenant_id: UUID | None) -> Call[list[Any]]:
    """Return the tenants for which an address is suppressed; a row of None means all."""
    return function_call("find_suppressions", list, "tenant_id, tenant_name", address=address, tenant_id=tenant_id)
