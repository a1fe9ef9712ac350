"""The database calls of email_send. They raise SQLSTATE MJ001 when the lease is lost."""

from typing import Any, Final, NamedTuple

import psycopg
from psycopg.rows import args_row, scalar_row
from psycopg.types.json import Jsonb

from jobrunner.model.job import Job

BOOKMARK: Final = "next recipient"  # the name of a step


class EmailMark(NamedTuple):
    """What to do with a recipient: send, sent, suppressed, refused or unknown."""

    decision: str
    message_id: str
    is_only_runner: bool = False  # it comes with the mark to save a round trip


def mark_email(
    conn: psycopg.Connection[Any], job: Job, *, recipient: str, subject: str, provider: str, domain: str
) -> EmailMark:
    """Mark one recipient as `sending`, and return the Message-ID. It is the same in every run of the job."""
    [mark] = conn.cursor(row_factory=args_row(EmailMark)).execute(
        "select decision, message_id, mdm.has_one_email_runner() from mdm.mark_email(%s, %s, %s, %s, %s, %s)",
        (job.id, job.lease_no, recipient, subject, provider, domain),
    )
    return mark


def record_email(conn: psycopg.Connection[Any], job: Job, recipient: str, outcome: str, error: str | None) -> None:
    """Record what became of a mail: `sent`, `failed` (try again) or `refused` (for good)."""
    conn.execute("select mdm.record_email(%s, %s, %s, %s, %s)", (job.id, job.lease_no, recipient, outcome, error))


def record_email_sent(conn: psycopg.Connection[Any], job: Job, recipient: str, reply: str) -> None:
    """Record that the provider accepted a mail, with its reply."""
    conn.execute("select mdm.record_email_sent(%s, %s, %s, %s)", (job.id, job.lease_no, recipient, reply))


def save_bookmark(conn: psycopg.Connection[Any], job: Job, bookmark: dict[str, Any]) -> None:
    """Store where the job's next run goes on."""
    conn.execute("select mdm.save_step(%s, %s, %s, %s)", (job.id, job.lease_no, BOOKMARK, Jsonb(bookmark)))


def take_bookmark(conn: psycopg.Connection[Any], job: Job) -> dict[str, Any] | None:
    """Return the job's bookmark, if it has one, and delete it."""
    lease = (job.id, job.lease_no)
    [found] = conn.cursor(row_factory=scalar_row).execute("select mdm.get_step(%s, %s, %s)", (*lease, BOOKMARK))
    if found is None:
        return None
    conn.execute("select mdm.forget_steps(%s, %s, %s)", (*lease, [BOOKMARK]))
    return dict(found)
