"""Errors lead back, searches find what people type, and pages say only what still holds."""

import re
from html import unescape

import pytest

from browser import ADMIN, Browser, confirm, href
from factories.jobs import call, enqueue, make_tenant, status
from factories.schedules import YEARLY


@pytest.fixture
def admin(dashboard):
    return Browser(dashboard).log_in(ADMIN)


def way_back(answer):
    [target] = re.findall(r'href="([^"]*)">Back', answer.text)
    return unescape(target)


def test_error_leads_to_the_page_that_it_came_from(admin, dashboard, conn):
    path = f"/act/stop?job_id={enqueue(conn)}&back=/jobs%3Fstatus%3Dpending"
    confirm(admin, path)
    assert "This action is not possible now" in admin.get(path).text
    assert way_back(admin.get(path)) == "/jobs?status=pending"
    assert way_back(admin.get("/jobs/99", referer=f"{dashboard}/dead?job_kind=x")) == "/dead?job_kind=x"
    for referrer in ("", f"{dashboard}/jobs/99", f"{dashboard}{path}", "http://[", f"{dashboard}/unknown"):
        assert way_back(admin.get("/jobs/99", referer=referrer)) == "/jobs"


def test_mistyped_search_keeps_its_form(admin):
    answer = admin.get("/jobs?q=4711&job_kind=reindex&completed_before=yesterdy&status=dlq")
    assert answer.status_code == 400
    for field in ('"q" value="4711"', "selected>reindex", 'value="yesterdy"', '"status" value="dlq"'):
        assert field in answer.text


def test_schedule_is_found_by_tenant_and_name_and_says_only_what_holds(admin, conn):
    for tenant in ("Acme", "Globex"):
        tenant_id = make_tenant(conn, tenant)
        call(conn, "set_schedule", name="nightly", cron=YEARLY, job_kind="reindex", tenant_id=tenant_id)
    call(conn, "alter_schedule", name="nightly", settings={"overlap": False}, tenant_id=tenant_id)
    path = "/schedules?q=globex++Night"
    assert "Acme" not in admin.text(path)
    confirm(admin, href(admin, path, "Run now"))
    refusal = admin.get(href(admin, path, "Run now"))
    assert "has not ended, and runs may not overlap" in refusal.text
    assert way_back(refusal) == path
    confirm(admin, href(admin, path, "Pause"))
    audit = href(admin, path, r"by whom\?")
    assert "nightly was paused at" in admin.text(audit)
    assert "paused at" not in confirm(admin, href(admin, audit, "Resume"))


def test_tenant_has_its_whole_name_in_lists_and_explanations(admin, conn):
    name = "Globex International Holdings (Northern Europe)"
    job_id = enqueue(conn, tenant_id=make_tenant(conn, name))
    call(conn, "announce_runner", runner_id="r", kinds=["reindex"], tenant_ids=[make_tenant(conn, "Acme")])
    assert name in admin.text("/jobs")
    assert f"serves tenant {name}" in admin.text(f"/jobs/{job_id}")


def test_buttons_go_with_the_role(admin, conn):
    job_id = enqueue(conn)
    form = admin.form(f"/act/stop?job_id={job_id}")
    conn.execute(f"revoke mdm_admin from {ADMIN}; grant mdm_monitor to {ADMIN}")
    try:
        assert "/act/" not in admin.get(f"/jobs/{job_id}").text
        assert "a login that has mdm_admin" in admin.post("/act/stop", **form).text
    finally:
        conn.execute(f"revoke mdm_monitor from {ADMIN}; grant mdm_admin to {ADMIN}")
    assert status(conn, job_id) == "pending"
    assert "/act/stop" in admin.get(f"/jobs/{job_id}").text
