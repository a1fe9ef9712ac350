"""Reads what became of mail, for a job's page and for a search by address.

The email log may be a platform's own table or view. If it is slow or unreadable, the rest of the page still appears.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any, Final

from psycopg.errors import DatabaseError, OperationalError, QueryCanceled

from jobrunner.admin.queries.dashboard import search_jobs
from jobrunner.admin.queries.emails import emails_of_jobs, find_suppressions, list_emails
from jobrunner.db.call import explain
from jobrunner.web import search
from jobrunner.web.logins import Login

KIND: Final = "email_send"
SEARCH_ROWS: Final = 20
JOB_ROWS: Final = 100  # the most recipients that a mail can have
REFRESH_SECONDS: Final = 0.5  # a page whose mails took longer does not refresh itself
QUEUE_SECONDS: Final = 0.2  # for the search of waiting mail, which has no index
# to=ADDRESS, Name <ADDRESS>, a mailto link, or an address alone; also in brackets or quotes, and before punctuation
ADDRESS: Final = re.compile(
    r"""(?:to\s*=\s*|[^<>=]*<|[(\["'](?=.*[)\]"'][.,;:!?]*$))?(?i:mailto:)?"""
    r"""([^\s<>@]+@(?:\[[^\s<>@]+\]|[^\s<>@?]*[^\s<>@?.,;:!)\]"']))(?:\?[^\s<>]+)?[>)\]"'.,;:!?]*"""
)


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
    suppressed_for: Sequence[Any] = ()  # the tenants for which the address is suppressed now
    is_queue_searched: bool = True


def of_job(login: Login, job: Any) -> Mails | None:
    """Return the recipients of a job, or None unless it is a mail whose recipients the login may list."""
    if job.job_kind != KIND or "list_emails" not in login.who.may:
        return None
    recipients = list_emails(job_id=job.job_id, tenant_id=job.tenant_id, limit=JOB_ROWS + 1)
    return _read(None, JOB_ROWS, lambda: Mails(None, login.ask(recipients)))


def with_jobs(login: Login, fields: Mapping[str, str]) -> tuple[search.Page, Mails | None]:
    """Search for jobs and, if the search names an address, for its mails.

    After a timeout, later pages of the search skip the mail query: their links have `mail_timed_out`.
    """
    page = search.find(login, fields)
    query = fields.get("q", "").strip()
    found = ADDRESS.fullmatch(query)
    is_for_mail = fields.get("in", "") in ("", "payload") and fields.get("job_kind", "") in ("", KIND)
    if not found or not is_for_mail or fields.get("no_tenant") or "list_emails" not in login.who.may:
        return page, None
    address = found[1]
    if fields.get("mail_timed_out"):
        return page, Mails(address, is_slow=True, timed_out=True)
    mails = _read(address, SEARCH_ROWS, lambda: _to_address(login, address, fields, page.jobs))
    if address != query or "=" not in query:
        return page, mails
    # "a=b@example.org" names an argument, unless it is known as an address.
    return (search.find(login, fields, is_text=True), mails) if mails.rows or mails.suppressed_for else (page, None)


def _to_address(login: Login, address: str, fields: Mapping[str, str], jobs: Sequence[Any]) -> Mails:
    """Add to the log what only jobs know: the mails that no runner has tried. `jobs` are the search's results."""
    tenant_id = search.tenant_of(fields)
    logged = login.ask(list_emails(address=address, tenant_id=tenant_id, limit=SEARCH_ROWS + 1))
    filter = {"job_kind": KIND, "status": "pending", "text": address}
    filter |= {"tenant_id": str(tenant_id)} if tenant_id else {}
    queued = login.ask(search_jobs(filter, limit=SEARCH_ROWS + 1, budget_seconds=QUEUE_SECONDS))
    job_ids = {job.job_id for job in (*jobs, *queued) if job.job_kind == KIND} - {row.job_id for row in logged}
    rows = [*logged, *login.ask(emails_of_jobs(address, sorted(job_ids)))]
    may_find = "find_suppressions" in login.who.may
    return Mails(
        address,
        sorted(rows, key=lambda row: -row.job_id),
        suppressed_for=login.ask(find_suppressions(address, tenant_id)) if may_find else (),
        is_queue_searched=all(job.job_id for job in queued),
    )


def _read(address: str | None, limit: int, read: Callable[[], Mails]) -> Mails:
    """Keep the first rows of what `read` returns. `suppressed` covers the others too."""
    began = monotonic()
    try:
        found = read()
    except QueryCanceled:
        return Mails(address, is_slow=True, timed_out=True)
    except OperationalError:
        raise
    except DatabaseError as error:
        return Mails(address, problem=explain(error, {"42501": "ask its owner to grant select on it to mdm_owner"}))
    return replace(
        found,
        rows=found.rows[:limit],
        has_more=len(found.rows) > limit,
        is_slow=monotonic() - began > REFRESH_SECONDS or not found.is_queue_searched,
        suppressed=[row.job_id for row in found.rows if row.status == "suppressed"],
    )
