"""What operators can ask about the mail of the built-in kind email_send."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from jobrunner.db.call import Call, function_call


def list_emails(
    *, address: str | None = None, job_id: int | None = None, tenant_id: UUID | None = None, limit: int
) -> Call[list[Any]]:
    """Return the mails to an address, or the recipients of a job. MJ007 for an address if recipients are redacted."""
    columns = """job_id, job_status, tenant_id, tenant_name, recipient, subject, status,
        case when isfinite(at) then at end as at, error, suppression"""
    return function_call("list_emails", list, columns, address=address, job_id=job_id, tenant_id=tenant_id, limit=limit)
