"""What operators can ask about the mail of the built-in kind email_send."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from jobrunner.db.call import Call, function_call, value


def list_emails(
    *, address: str | None = None, job_id: int | None = None, tenant_id: UUID | None = None, limit: int
) -> Call[list[Any]]:
    """Return the mails to an address, or the recipients of a job. MJ007 for an address if recipients are redacted."""
    columns = """job_id, job_status, tenant_id, tenant_name, recipient, subject, status,
        case when isfinite(at) then at end as at, error, suppression"""
    return function_call("list_emails", list, columns, address=address, job_id=job_id, tenant_id=tenant_id, limit=limit)


def suppressed_jobs(address: str | None, job_ids: Sequence[int]) -> Call[list[int]]:
    """Return those of these jobs that have skipped the address because it was suppressed."""
    return Call(
        """select array(
             select e.job_id
             from unnest(%(job_ids)s::bigint[]) j (id), mdm.list_emails(p_job_id => j.id) e
             where e.status = 'suppressed' and lower(e.recipient) = lower(%(address)s))""",
        value,
        {"address": address, "job_ids": list(job_ids)},
    )
