"""Email on a platform's own log, which has other keys, labels and defaults than ours."""

import pytest

from factories.jobs import Connection, Row, actions, claim_one, rows, value

pytestmark = pytest.mark.slow

PLATFORM = """
alter type mdm.email_status add value 'delivered';
alter type mdm.email_status add value 'queued';
comment on table mdm.aa_email_log is null;
alter table mdm.aa_email_log owner to current_user, drop constraint aa_email_log_sent_check, drop column id,
  add column id uuid primary key default gen_random_uuid(), alter column sent_at set default now();
grant all on mdm.aa_email_log to mdm_owner;
"""


class Sending:
    """One claimed email on such a platform."""

    def __init__(self, conn: Connection) -> None:
        self.conn = conn
        conn.execute("select mdm.create_tenant(gen_random_uuid(), 'acme')")
        conn.execute("select mdm.send_email(id, '{a@example.org}', 'Hello', 'Text') from mdm.aa_tenant")
        self.job = claim_one(conn, "email_send")
        self.lease = [self.job["id"], self.job["lease_no"]]

    def mark(self, recipient: str) -> str:
        query = "select decision from mdm.mark_email(%s, %s, %s, 'Hello', 'smtp', 'example.org')"
        [(decision,)] = self.conn.execute(query, [*self.lease, recipient])
        return str(decision)

    def record(self, recipient: str, outcome: str) -> None:
        self.conn.execute("select mdm.record_email(%s, %s, %s, %s)", [*self.lease, recipient, outcome])

    def relabel(self, recipient: str, label: str) -> None:
        query = "update mdm.aa_email_log set status = %s, error = 'theirs' where recipient = %s"
        self.conn.execute(query, [label, recipient])

    def log(self, recipient: str) -> Row:
        [row] = [row for row in rows(self.conn, "select * from mdm.aa_email_log") if row["recipient"] == recipient]
        return row


@pytest.fixture
def sending(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(PLATFORM)
    return Sending(conn)


def test_sent_email_keeps_the_platforms_label_and_is_not_sent_again(sending):
    for label in ("delivered", "failed", "suppressed"):
        during, after = f"{label}@during.example", f"{label}@after.example"
        sending.mark(during)
        sending.relabel(during, label)
        sending.record(during, "sent")
        sending.mark(after)
        sending.record(after, "sent")
        sending.relabel(after, label)
        for recipient in (during, after):
            assert sending.mark(recipient) == "sent"
            assert sending.log(recipient)["status"] == label
            assert sending.log(recipient)["error"] == "theirs"
    assert actions(sending.conn, sending.job["id"]).count("email_sent") == 6


def test_email_is_audited_although_the_platform_has_recorded_it_first(sending):
    for label in ("sent", "failed", "delivered"):
        recipient = f"{label}@example.org"
        sending.mark(recipient)
        sending.conn.execute("update mdm.aa_email_log set status = %s, sent_at = now()", [label])
        theirs = sending.log(recipient)
        sending.record(recipient, "sent")
        assert sending.log(recipient) == theirs
    assert actions(sending.conn, sending.job["id"]).count("email_sent") == 3


def test_unsent_email_is_sent_whatever_the_platforms_label_and_default(sending):
    sending.mark("a@example.org")
    sending.relabel("a@example.org", "queued")
    sending.record("a@example.org", "failed")
    assert sending.log("a@example.org")["status"] == "queued"
    assert sending.mark("a@example.org") == "send"

    sending.conn.execute("select mdm.release_job(%s, %s)", sending.lease)
    assert value(sending.conn, "select mdm.settle_emails(array(select id from mdm.aa_job))") == 1
    assert sending.log("a@example.org")["status"] == "failed"
