"""Sending a mail and scanning an attachment cost the same beside a tenant's long history."""

import pytest

from factories.attachments import attach
from factories.jobs import call, claim_one, enqueue, finish
from planner.growth import STATISTICS, assert_flat, loading, measuring
from planner.life import TENANTS

OURS, OTHER = TENANTS[:2]
WARM_UP = 6  # PL/pgSQL keeps a plan after five calls
MAILS = """
    with logged as (
      insert into mdm.aa_email_log (tenant_id, job_id, recipient, status)
      select %(tenant)s, -n, 'ada@example.org', 'failed' from generate_series(%(first)s::int, %(last)s::int) n)
    insert into mdm.aa_email_suppression (tenant_id, address)
    select %(tenant)s, n || '@example.org' from generate_series(%(first)s::int, %(last)s::int) n
"""
ATTACHMENTS = """
    insert into mdm.ddm_attachment (tenant_id, storage_key, virus_scan_status)
    select %s, n::text, 'clean' from generate_series(1, %s) n
"""
BACKLOG = """
    insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, available_at)
    select %s, 'virus_scan', 50, 8, '2100-01-01' from generate_series(1, %s)
"""

pytestmark = pytest.mark.parametrize("statistics", STATISTICS)


def measure(conn, function, **arguments):
    with measuring(conn) as work:
        call(conn, function, **arguments)
    return work


def lease_of(job):
    return {"job_id": job["id"], "lease_no": job["lease_no"]}


def send(conn, job, number):
    mail = {**lease_of(job), "recipient": f"to{number}@example.org"}
    return [
        measure(conn, "mark_email", **mail, subject="Hello", provider="smtp", domain="example.org"),
        measure(conn, "record_email_sent", **mail, reply="ok"),
    ]


def test_mail_costs_the_same_for_the_last_recipient_and_beside_a_long_log(make_database, statistics):
    conn = make_database()()
    tables = ("aa_email_log", "aa_email_suppression")
    enqueue(conn, "email_send", tenant_id=OURS)
    job = claim_one(conn, "email_send")
    conn.execute("vacuum mdm.aa_email_log, mdm.aa_email_suppression")  # the planner now trusts their small size
    with loading(conn, statistics, *tables):
        conn.execute(MAILS, {"tenant": OURS, "first": 1, "last": 3})
    *_, small = [send(conn, job, number) for number in range(WARM_UP)]
    with loading(conn, statistics, *tables):
        conn.execute(MAILS, {"tenant": OURS, "first": 4, "last": 5000})
    *_, large = [send(conn, job, number) for number in range(WARM_UP, 40)]
    for before, after in zip(small, large, strict=True):
        assert_flat(small=before, large=after)


def test_listing_mail_costs_the_same_beside_a_long_log(make_database, statistics):
    conn = make_database()()
    tables = ("aa_email_log", "aa_email_suppression")
    job_id = enqueue(conn, "email_send", tenant_id=OURS)
    send(conn, claim_one(conn, "email_send"), 0)
    searches = [{"address": "To0@example.org"}, {"address": "Ada@example.org", "limit": 3}, {"job_id": job_id}]

    def search():
        return [measure(conn, "list_emails", tenant_id=OURS, **which) for which in searches]

    conn.execute("vacuum mdm.aa_email_log, mdm.aa_email_suppression")
    with loading(conn, statistics, *tables):
        conn.execute(MAILS, {"tenant": OURS, "first": 1, "last": 3})
    *_, small = [search() for _ in range(WARM_UP)]
    with loading(conn, statistics, *tables):
        conn.execute(MAILS, {"tenant": OURS, "first": 4, "last": 5000})
    *_, large = [search() for _ in range(2)]
    for before, after in zip(small, large, strict=True):
        assert_flat(small=before, large=after)


def scan(conn):
    attach(conn, OURS, "a.txt", 3)
    job = claim_one(conn, "virus_scan")
    content = {**lease_of(job), "storage_key": "a.txt", "size_bytes": 3}
    works = [
        measure(conn, "attachment_to_scan", **lease_of(job)),
        measure(conn, "fail_scan", **content, error="busy"),
        measure(conn, "settle_scans", job_ids=[job["id"]]),
        measure(conn, "record_scan", **content, found=None),
    ]
    finish(conn, job)
    return works


def test_scan_costs_the_same_beside_many_attachments_and_another_tenants_backlog(make_database, statistics):
    conn = make_database()()
    tables = ("ddm_attachment", "aa_job")
    conn.execute("vacuum mdm.ddm_attachment")
    with loading(conn, statistics, *tables):
        conn.execute(ATTACHMENTS, (OURS, 3))
    *_, small = [scan(conn) for _ in range(WARM_UP)]
    with loading(conn, statistics, *tables):
        conn.execute(ATTACHMENTS, (OURS, 5000))
        conn.execute(BACKLOG, (OTHER, 5000))
    *_, large = [scan(conn) for _ in range(2)]
    for before, after in zip(small, large, strict=True):
        assert_flat(small=before, large=after)
