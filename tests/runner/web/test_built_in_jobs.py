"""The pages and commands answer questions about mails, scans and imports."""

import re
from html import unescape
from urllib.parse import urlencode

import pytest
from psycopg.conninfo import make_conninfo

from browser import ADMIN, MONITOR, PASSWORD, PRODUCER, Browser, confirm, href, listed
from factories.attachments import attach
from factories.dashboard import bind
from factories.entities import make_type
from factories.jobs import call, claim_one, enqueue, fail, finish, make_kind, make_tenant, value
from factories.mails import ADA, BOB, queue, record, send, suppress
from incli import run
from jobrunner.web import mails, search

STAY = "rows that were already stored stay"
ROWS = """insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
    select %s, n, 'k' || n, '{}' from generate_series(1, 10) n"""


@pytest.fixture
def acme(conn):
    return make_tenant(conn, "Acme")


@pytest.fixture
def monitor(dashboard):
    return Browser(dashboard).log_in(MONITOR)


def badges(browser, path):
    section = browser.get(path).text.partition('class="card mails"')[2].partition("</section>")[0]
    return re.findall(r'class="badge (\w+)">(\w+)', section)


def test_mail_job_shows_each_recipient_and_a_suppressed_one_does_not_look_sent(conn, monitor, acme):
    suppress(conn, None, BOB, "<b>bounce</b>")
    job_id = send(conn, acme, {ADA: "250 queued as 4F2", BOB: "250 OK", "cy@example.org": "550 <i>unknown</i>"})
    assert badges(monitor, f"/jobs/{job_id}") == [("done", "sent"), ("warn", "suppressed"), ("danger", "failed")]
    page = monitor.text(f"/jobs/{job_id}")
    assert "Suppressed: this mail was not sent to 1 of its 3 recipients" in page
    assert "Suppressed now : <b>bounce</b>" in page
    assert "550 <i>unknown</i>" in page
    assert re.search(r"Email sent by \w+: 250 queued as 4F2", page)


def test_search_for_an_address_lists_its_mails_above_the_jobs(conn, monitor, acme, monkeypatch):
    sent = send(conn, make_tenant(conn, "Globex"), {ADA: "250 OK"})
    suppress(conn, acme, ADA, "bounce")
    skipped = send(conn, acme, {ADA: "250 OK"})
    for query in (ADA.lower(), f" to = {ADA}", f"Ada Lovelace <{ADA}>"):
        assert badges(monitor, f"/jobs?q={query}") == [("warn", "suppressed"), ("done", "sent")]
    for other in (f"q=from={ADA}", f"q={ADA}&in=lock_key", f"q={ADA}&job_kind=reindex", "q=Ada"):
        assert "Mail to" not in monitor.text(f"/jobs?{other}")
    assert badges(monitor, f"/jobs?q={ADA}&tenant=glob") == [("done", "sent")]
    assert listed(monitor, f"/jobs?q={ADA}") == [skipped, sent]
    assert monitor.text(f"/jobs?q={ADA}").count("Suppressed: not sent to this address") == 1
    assert "has no mail to this address" in monitor.text(f"/jobs?q={BOB}")

    monkeypatch.setattr(mails, "SEARCH_ROWS", 1)
    assert "Only the latest 1 are shown" in monitor.text(f"/jobs?q={ADA}")
    bind(conn, MONITOR, acme)
    assert "Globex" not in monitor.text(f"/jobs?q={ADA}")


@pytest.mark.parametrize("address", ["Carol.Smith@Example.org", "List+carol=Example.org@example.net"])
def test_search_shows_waiting_mail_and_a_suppression_without_mail(conn, monitor, acme, address):
    path = "/jobs?" + urlencode({"q": address.lower()})
    suppress(conn, acme, address, "bounce")
    assert "This address is suppressed for Acme" in monitor.text(path)
    conn.execute("delete from mdm.aa_email_suppression")
    sent = send(conn, acme, {address: "250 OK"})
    waiting = queue(conn, acme, address)
    assert badges(monitor, path) == [("pending", "unsent"), ("done", "sent")]
    assert listed(monitor, path) == [waiting, sent]


def test_search_says_that_it_has_not_reached_all_waiting_mail(conn, monitor, acme, monkeypatch):
    conn.execute("select mdm.enqueue_job('email_send', '{}', %s) from generate_series(1, 1100)", [acme])
    last = queue(conn, acme, ADA)
    monkeypatch.setattr(mails, "QUEUE_SECONDS", 0)
    monkeypatch.setattr(search, "FIRST_SECONDS", 0)
    assert "none is waiting" not in monitor.text(f"/jobs?q={BOB}")
    waiting = href(monitor, f"/jobs?q={ADA.lower()}", "Search the waiting mail")
    assert listed(monitor, href(monitor, waiting, "Keep searching")) == [last]


def test_mail_that_will_be_retried_differs_from_a_refused_one(conn, monitor, acme):
    job_id = queue(conn, acme, ADA, BOB)
    claimed = claim_one(conn, "email_send")
    record(conn, claimed, BOB, "550 unknown")
    mail = {"job_id": job_id, "lease_no": claimed["lease_no"], "recipient": ADA}
    call(conn, "mark_email", **mail, subject="Hello", provider="smtp", domain="x.org")
    call(conn, "record_email", **mail, outcome="failed", error="451 later")
    fail(conn, claimed, retry_after="1 hour")
    assert badges(monitor, f"/jobs/{job_id}") == [("warn", "retrying"), ("danger", "failed")]
    call(conn, "stop_job", job_id=job_id)
    assert badges(monitor, f"/jobs/{job_id}") == [("danger", "failed")] * 2


def test_import_is_found_by_part_of_its_files_name(conn, monitor, acme):
    import_id = value(conn, "select mdm.create_import(%s, %s, 'Prices 2027.csv')", acme, make_type(conn))
    conn.execute(ROWS, [import_id])
    job_id = value(conn, "select mdm.submit_import(%s)", import_id)
    assert f"Prices 2027.csv of Acme : job #{job_id} (pending)" in monitor.text("/jobs?q=prices")
    assert "Prices" not in monitor.text(f"/jobs?q=prices&tenant={make_tenant(conn, 'Globex')}")
    with conn.transaction(force_rollback=True):
        conn.execute("alter table mdm.aa_import drop file_name")
        assert call(conn, "find_imports", text="prices") == []


def test_suppressed_job_is_marked_even_if_its_mail_is_too_old_for_the_list(conn, monitor, acme, monkeypatch):
    monkeypatch.setattr(mails, "SEARCH_ROWS", 1)
    suppress(conn, acme, BOB, "bounce")
    send(conn, acme, {ADA: "250 OK", BOB: "250 OK"})
    suppress(conn, acme, ADA, "bounce")
    for _ in range(3):
        send(conn, acme, {ADA: "250 OK"})
    assert len(listed(monitor, f"/jobs?q={ADA}")) == 4
    assert monitor.text(f"/jobs?q={ADA}").count("Suppressed: not sent to this address") == 3


def test_search_says_why_it_finds_no_redacted_address(conn, monitor, acme):
    job_id = send(conn, acme, {ADA: f"250 OK for {ADA.lower()}"})
    make_kind(conn, "email_send", redact=["to"])
    assert "email_send redacts its recipients" in monitor.text(f"/jobs?q={ADA}")
    assert (badges(monitor, f"/jobs?q={ADA}"), listed(monitor, f"/jobs?q={ADA}")) == ([], [])
    assert ADA.lower() not in monitor.text(f"/jobs/{job_id}").lower()


@pytest.mark.slow
def test_search_that_times_out_names_the_index_and_still_shows_the_jobs(conn, monitor, acme, monkeypatch):
    job_id = send(conn, acme, {ADA: "250 OK"})
    monkeypatch.setattr(search, "PAGE_SIZE", 1)
    with conn.transaction():
        conn.execute("lock table mdm.aa_email_log")
        page = monitor.get(f"/jobs?q={ADA}").text
    assert "create index concurrently ix_aa_email_log_recipient" in page
    assert f'id="job-{job_id}"' in page
    assert "every 5s" not in page
    [next_page] = re.findall(r'href="([^"]*)">Next page', page)
    assert "took too long" in monitor.text(unescape(next_page)), "the log is not searched again"


def test_pages_stay_as_they_were_without_the_function(conn, dashboard, acme):
    job_id = send(conn, acme, {ADA: "250 OK"})
    conn.execute("alter function mdm.list_emails rename to absent")
    try:
        monitor = Browser(dashboard).log_in(MONITOR)
        assert "Recipients" not in monitor.text(f"/jobs/{job_id}")
        assert "Mail to" not in monitor.text(f"/jobs?q={ADA}")
    finally:
        conn.execute("alter function mdm.absent rename to list_emails")


@pytest.mark.parametrize("found", [None, "Win.<b>Test</b>"])
def test_scan_page_names_the_malware(conn, monitor, acme, found):
    attach(conn, acme, "a", 3)
    job = claim_one(conn, "virus_scan")
    call(conn, "record_scan", job_id=job["id"], lease_no=job["lease_no"], storage_key="a", size_bytes=3, found=found)
    finish(conn, job)
    assert re.findall(r"Malware found: (\S+)", monitor.text(f"/jobs/{job['id']}")) == ([found] if found else [])


def test_paused_import_shows_how_far_it_has_come(guarded, conn, monitor, acme):
    import_id = value(conn, "select mdm.create_import(%s, %s, 'a.csv')", acme, make_type(conn))
    conn.execute(ROWS, [import_id])
    call(conn, "submit_import", import_id=import_id)
    job = claim_one(conn, "bulk_import")
    lease = {"job_id": job["id"], "lease_no": job["lease_no"]}
    while not value(conn, "select rows_imported from mdm.aa_import"):
        call(conn, "import_chunk", **lease, limit=4)
    call(conn, "pause_kind", job_kind="bulk_import")
    call(conn, "release_job", **lease)
    page = monitor.text(f"/jobs/{job['id']}")
    assert "Progress 4 of 10: 4 stored, 0 rejected" in page
    assert "Earlier starts are not recorded." in page
    assert f"File a.csv Entity type {value(conn, 'select type_key from mdm.ddm_entity_type')} " in page
    conn.execute(f"grant select on mdm.aa_import, mdm.aa_import_row to {PRODUCER}")
    try:
        for login in (MONITOR, PRODUCER):
            dsn = make_conninfo(guarded.dsn(), user=login, password=PASSWORD)
            assert re.search("progress +4 of 10 rows", "".join(run(dsn, "imports", "show", str(import_id))[1:]))
    finally:
        conn.execute(f"revoke select on mdm.aa_import, mdm.aa_import_row from {PRODUCER}")


@pytest.mark.parametrize("verb", ["stop", "discard"])
def test_dashboard_says_that_the_stored_rows_of_an_import_stay(conn, dashboard, acme, verb):
    admin = Browser(dashboard).log_in(ADMIN)
    first, _, _, other = (enqueue(conn, kind, tenant_id=acme) for kind in [*["bulk_import"] * 3, "reindex"])
    assert STAY not in admin.text(f"/act/{verb}?job_id={other}")
    assert f"Job {first} is an import: {STAY}" in admin.text(f"/act/{verb}?job_id={first},{other}")
    assert STAY in confirm(admin, f"/act/{verb}?job_id={first}")
    assert f"2 of these jobs are imports: {STAY}" in admin.text("/act/stop?tenant=Acme&status=pending")


@pytest.mark.parametrize("yes", [[], ["--yes"]])
@pytest.mark.parametrize("command", ["cancel ID", "jobs cancel --all", "dlq discard ID", "dlq discard --all"])
def test_commands_say_that_the_stored_rows_of_an_import_stay(guarded, conn, acme, command, yes):
    for kind in ("reindex", "bulk_import"):
        job_id = enqueue(conn, kind, tenant_id=acme)
        if "dlq" in command:
            fail(conn, claim_one(conn, kind), retryable=False)
        _, _, errors = run(guarded.dsn(), *command.replace("ID", str(job_id)).split(), *yes)
        assert (f"warning: job {job_id} is an import: {STAY}" in errors) == (kind == "bulk_import")
