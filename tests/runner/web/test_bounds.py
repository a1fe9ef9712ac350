"""In an old, large installation, a page finds what its filter selects, and says what it has left out."""

import pytest

from browser import ADMIN, Browser, href
from factories.jobs import add_ended, call, make_job, make_kind, make_tenant

OWN_BACKLOGS = """
    with tenant as (insert into mdm.aa_tenant select gen_random_uuid(), 'T' || g from generate_series(1, 101) g
      returning id)
    insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts)
    select t.id, 'reindex', 100, 1 from tenant t, generate_series(1, 2)"""


@pytest.fixture
def browser(dashboard):
    return Browser(dashboard).log_in(ADMIN)


@pytest.mark.slow
def test_old_dead_jobs_are_found_behind_an_outage(browser, conn):
    acme = make_tenant(conn, "Acme")
    add_ended(conn, 30, make_kind(conn, "sync"), tenant_id=acme, error="no address", days_ago=3)
    add_ended(conn, 10_050, "sync", error="timeout", days_ago=1)
    assert "30 jobs in 1 group" in browser.text(f"/dead?tenant={acme}")
    page = browser.text("/dead")
    assert "Only the latest 10,000 jobs are counted" in page
    assert "10,000+ sync timeout" in page
    older = browser.text(href(browser, "/dead", "Show older jobs"))
    assert "30 sync no address" in older
    assert "Only the latest" not in older
    page = browser.text("/tenants")
    assert "tenants with older sync jobs may be missing" in page
    assert "No tenant has pending, running or dead jobs" not in page


def test_tenant_with_limits_has_its_counts_beyond_the_largest_backlogs(browser, conn):
    small = make_tenant(conn, "Small")
    conn.execute(OWN_BACKLOGS)
    make_job(conn, "pending", tenant_id=small)
    call(conn, "set_tenant_limit", tenant_id=small, job_kind="reindex", settings={"max_running": 7})
    page = browser.text("/tenants")
    assert "Small reindex 1 0 0 7" in page
    assert "Shows 101 of 102 rows" in page


@pytest.mark.slow
def test_job_page_appears_without_a_timeline_that_times_out(browser, conn):
    job_id = make_job(conn, "dlq", payload={"order": 4711})["id"]
    with conn.transaction():
        conn.execute("lock table mdm.aa_audit_log")
        page = browser.text(f"/jobs/{job_id}")
    assert "create index concurrently on mdm.aa_audit_log (object_id) where object_type = 'job'" in page
    assert '"order": 4711' in page
    assert "Replay" in page


def test_overview_shows_a_large_log_without_a_warning(browser, conn, monkeypatch):
    assert "without a retention" not in browser.text("/")
    monkeypatch.setattr("jobrunner.admin.queries.inspect.LARGE_TABLE_BYTES", 0)
    page = browser.text("/")
    assert "Growing without a retention: aa_audit_log (" in page
    assert "No warnings" in page
    call(conn, "set_retention", table_name="aa_audit_log", retention="1 year")
    assert "aa_audit_log" not in browser.text("/")
