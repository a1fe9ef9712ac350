"""Reads what became of mail, for a job's page and for a search by address.

The email log may be a platform's own table or view. If it is slow or unreadable, the rest of the page still appears.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from time import monotonic
from typing import Any, Final
from uuid import UUID

from psycopg.errors import DatabaseError, OperationalError, QueryCanceled

from jobrunner.db.call import explain
from jobrunner.db.queries.emails import list_emails, suppressed_jobs
from jobrunner.web.logins import Login

KIND: Final = "email_send"
SEARCH_ROWS: Final = 20
JOB_ROWS: Final = 100  # the most recipients that a mail can have
REFRESH_SECONDS: Final = 0.5  # a page whose mails took longer does not refresh itself
# to=ADDRESS, Name <ADDRESS>, or an address alone. Any other text with "=" searches for another argument.
ADDRESS: Final = re.compile(r"(?:to\s*=\s*|[^<>=]*<|(?!.*=))([^\s<>@]+@[^\s<>@]+)>?")


@dataclass(frozen=True, slots=True)
class Mails:
    """Rows of `list_emails`, or why there are none. `address` is None for the recipients of a job."""

    address: str | None
    rows: Sequence[Any] = ()
    has_more: bool = False
    is_slow: bool = False
    timed_out: bool = False
    problem: str | None = None
    suppressed: Sequence[int] = ()  # the job ID of each mail that was not sent because of a suppression


def of_job(login: Login, job: Any) -> Mails | None:
    """Return the recipients of a job, or None unless it is a mail whose recipients the login may list."""
    if job.job_kind != KIND or "list_emails" not in login.who.may:
        return None
    return _read(login, None, JOB_ROWS, job_id=job.job_id, tenant_id=job.tenant_id)


def of_search(login: Login, fields: Mapping[str, str], jobs: Sequence[Any]) -> Mails | None:
    """Return the mails to the address that a search names, or None if it is no search for mail.

    `jobs` are the search's results. `suppressed` covers them all, even those that are older than the listed mails.
    After a timeout, later pages of the search skip the mail query: their links have `mail_timed_out`.
    """
    found = ADDRESS.fullmatch(fields.get("q", "").strip())
    is_for_mail = fields.get("in", "") in ("", "payload") and fields.get("job_kind", "") in ("", KIND)
    if not found or not is_for_mail or fields.get("no_tenant") or "list_emails" not in login.who.may:
        return None
    if fields.get("mail_timed_out"):
        return Mails(found[1], is_slow=True, timed_out=True)
    tenant = fields.get("tenant") or fields.get("tenant_id")
    job_ids = [job.job_id for job in jobs if job.job_kind == KIND]
    return _read(login, found[1], SEARCH_ROWS, job_ids, tenant_id=UUID(tenant) if tenant else None)


def _read(login: Login, address: str | None, limit: int, job_ids: Sequence[int] = (), **which: Any) -> Mails:
    began = monotonic()
    try:
        rows = login.ask(list_emails(address=address, limit=limit + 1, **which))
        shown, has_more = rows[:limit], len(rows) > limit
        suppressed = [row.job_id for row in shown if row.status == "suppressed"]
        if has_more and (older := [job_id for job_id in job_ids if job_id < shown[-1].job_id]):
            suppressed += login.ask(suppressed_jobs(address, older))
    except QueryCanceled:
        return Mails(address, is_slow=True, timed_out=True)
    except OperationalError:
        raise
    except DatabaseError as error:
        return Mails(address, problem=explain(error, {"42501": "ask its owner to grant select on it to mdm_owner"}))
    return Mails(address, shown, has_more, is_slow=monotonic() - began > REFRESH_SECONDS, suppressed=suppressed)
