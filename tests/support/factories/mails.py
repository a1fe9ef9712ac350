"""Mails that a worker has tried, with the replies of a server."""

from collections.abc import Mapping
from uuid import UUID

from factories.jobs import Connection, Row, call, claim_one, fail, finish

ADA, BOB = "Ada@example.org", "bob@example.org"
SUBJECT, BODY = "Your <invoice>", "The code is 902-101"


def queue(conn: Connection, tenant_id: UUID, *to: str, subject: str = SUBJECT) -> int:
    """Enqueue a mail, and return its job."""
    [row] = call(conn, "send_email", tenant_id=tenant_id, to=list(to), subject=subject, text=BODY)
    return int(row["send_email"])


def send(conn: Connection, tenant_id: UUID, replies: Mapping[str, str], subject: str = SUBJECT) -> int:
    """Enqueue a mail and record a reply for each recipient. The job dies unless all of them begin with 250."""
    queue(conn, tenant_id, *replies, subject=subject)
    claimed = claim_one(conn, "email_send")
    for recipient, reply in replies.items():
        record(conn, claimed, recipient, reply)
    if all(reply.startswith("250") for reply in replies.values()):
        finish(conn, claimed)
    else:
        fail(conn, claimed, "a recipient was refused", retryable=False)
    return int(claimed["id"])


def record(conn: Connection, claimed: Row, recipient: str, reply: str) -> None:
    """Mark a recipient, and record the reply unless the address is suppressed."""
    mail = {"job_id": claimed["id"], "lease_no": claimed["lease_no"], "recipient": recipient}
    [mark] = call(conn, "mark_email", **mail, subject=claimed["payload"]["subject"], provider="smtp", domain="x.org")
    if mark["decision"] != "send":
        return
    if reply.startswith("250"):
        call(conn, "record_email_sent", **mail, reply=reply)
    else:
        call(conn, "record_email", **mail, outcome="refused", error=reply)


def suppress(conn: Connection, tenant_id: UUID | None, address: str, reason: str) -> None:
    """Put an address on the suppression list."""
    statement = "insert into mdm.aa_email_suppression (tenant_id, address, reason) values (%s, %s, %s)"
    conn.execute(statement, (tenant_id, address, reason))
