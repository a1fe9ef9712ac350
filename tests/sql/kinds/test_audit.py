"""Verdicts and suppressed recipients are audited once, if the enum has their labels."""

import pytest

from factories.attachments import attach, attachment
from factories.jobs import audit, call, claim_one, enqueue, fail, finish, make_due, make_tenant

ADDRESS = "ada@example.org"


def entries(conn, job_id, action):
    return [row for row in audit(conn, job_id) if row["action"] == action]


def attempts(conn, kind):
    """Yield the first attempt of a job, its retry and its replay."""
    job = claim_one(conn, kind)
    yield job
    fail(conn, job)
    make_due(conn, job["id"])
    job = claim_one(conn, kind)
    yield job
    fail(conn, job, retryable=False)
    call(conn, "replay_job", job_id=job["id"])
    job = claim_one(conn, kind)
    yield job
    finish(conn, job)


def record_scan(conn, job, found=None, key="a.txt"):
    call(conn, "record_scan", job_id=job["id"], lease_no=job["lease_no"], storage_key=key, size_bytes=3, found=found)


def send_to_suppressed_address(conn, tenant):
    conn.execute("insert into mdm.aa_email_suppression (address) values (%s)", (ADDRESS,))
    call(conn, "send_email", tenant_id=tenant, to=[ADDRESS], subject="Hello", text="Text")
    for job in attempts(conn, "email_send"):
        [mark] = call(
            conn, "mark_email", job_id=job["id"], lease_no=job["lease_no"], recipient=ADDRESS, subject="Hello",
            provider="smtp", domain="example.org",
        )  # fmt: skip
        assert mark["decision"] == "suppressed"
    return job["id"]


def test_suppressed_recipient_is_audited_once_and_without_the_address(conn, tenant):
    [entry] = entries(conn, send_to_suppressed_address(conn, tenant), "email_suppressed")
    [[log_id]] = conn.execute("select id from mdm.aa_email_log")
    assert entry["tenant_id"] == tenant
    assert entry["payload"] == {"email_log_id": log_id}
    assert ADDRESS not in str(entry)


@pytest.mark.parametrize(
    ("found", "verdict"), [(None, {"status": "clean"}), ("Eicar", {"status": "infected", "found": "Eicar"})]
)
def test_verdict_is_audited_once(conn, tenant, found, verdict):
    attachment_id = attach(conn, tenant, "a.txt", 3)
    for job in attempts(conn, "virus_scan"):
        record_scan(conn, job, found)
    [entry] = entries(conn, job["id"], "attachment_scanned")
    assert entry["tenant_id"] == tenant
    assert entry["payload"] == {"attachment_id": str(attachment_id), **verdict}


def test_new_scan_is_audited_but_not_one_of_replaced_content(conn, tenant):
    attachment_id = attach(conn, tenant, "a.txt", 3)
    record_scan(conn, claim_one(conn, "virus_scan"))
    enqueue(conn, "virus_scan", {"attachment_id": str(attachment_id)}, tenant_id=tenant)
    job = claim_one(conn, "virus_scan")
    record_scan(conn, job, key="replaced.txt")
    assert entries(conn, job["id"], "attachment_scanned") == []
    record_scan(conn, job)
    assert len(entries(conn, job["id"], "attachment_scanned")) == 1


def test_jobs_work_without_the_labels(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    for label in ("attachment_scanned", "email_suppressed"):
        conn.execute(f"alter type mdm.audit_action rename value '{label}' to 'other_{label}'".encode())
    tenant = make_tenant(conn)
    send_to_suppressed_address(conn, tenant)
    attachment_id = attach(conn, tenant, "a.txt", 3)
    record_scan(conn, claim_one(conn, "virus_scan"))
    assert attachment(conn, attachment_id)["virus_scan_status"] == "clean"
    assert conn.execute("select from mdm.aa_audit_log where action::text not like 'job%'").fetchall() == []
