"""Jobs of the kind email_send, and their rows in the email log."""

from typing import Any
from uuid import UUID

from factories.jobs import Connection, Row, age, claim_one, enqueue, fail, make_due, recover, rows


def claimed_email(conn: Connection, tenant: UUID, *to: Any, **more: Any) -> Row:
    """Enqueue an email and claim it."""
    payload = {"to": list(to or ("a@example.org",)), "subject": "Hello", "text": "Text", **more}
    enqueue(conn, "email_send", payload, tenant_id=tenant)
    return claim_one(conn, "email_send")


def again(conn: Connection, claimed: Row, crashed: bool = False) -> Row:
    """Fail the run, or recover it after its worker died, and claim the job again."""
    if crashed:
        age(conn, claimed["id"])
        assert recover(conn) == {claimed["id"]: "pending"}
    else:
        fail(conn, claimed)
    make_due(conn, claimed["id"])
    return claim_one(conn, "email_send")


def log(conn: Connection, job_id: int) -> dict[str, Row]:
    return {row["recipient"]: row for row in rows(conn, "select * from mdm.aa_email_log where job_id = %s", job_id)}


def states(conn: Connection, job_id: int) -> dict[str, str]:
    return {recipient: row["status"] for recipient, row in log(conn, job_id).items()}


def enqueue_mails(conn: Connection, tenant: UUID, addresses: list[str]) -> None:
    for address in addresses:
        enqueue(conn, "email_send", {"to": [address], "subject": "Hello", "text": "Text"}, tenant_id=tenant)
