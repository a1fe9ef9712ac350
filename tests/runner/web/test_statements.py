"""What pages say about refusals, limits and jobs in unusual states."""

import re
from datetime import timedelta

import pytest

from browser import ADMIN, MONITOR, Browser, confirm, href, listed
from factories.dashboard import bind
from factories.jobs import age, call, claim_one, enqueue, make_tenant

HUGE = "9" * 20


@pytest.fixture
def browser(dashboard):
    return Browser(dashboard).log_in(ADMIN)


def test_id_beyond_bigint_is_no_outage(browser):
    for path in (f"/jobs/{HUGE}", f"/jobs?job_id={HUGE}", f"/jobs?job_id=-{HUGE}"):
        answer = browser.get(path)
        assert answer.status_code == 404
        assert "There is no job" in answer.text
    for path in (
        "/act/stop?job_id=",
        "/act/run?job_id=",
        "/act/signal?signal=a&job_id=",
        "/jobs?batch=",
        "/jobs?parent=",
    ):
        assert browser.get(path + HUGE).status_code == 400, path


def test_bound_admin_learns_why_a_kind_cannot_be_paused(dashboard, conn):
    bind(conn, ADMIN, make_tenant(conn))
    browser = Browser(dashboard).log_in(ADMIN)
    assert "needs a login that is not bound to tenants" in browser.text("/act/pause?job_kind=reindex")
    assert "needs a login that is not bound to tenants" in browser.post("/act/pause", job_kind="reindex").text


def test_cancelled_job_is_not_called_failed(browser, conn):
    job_id = enqueue(conn)
    call(conn, "stop_job", job_id=job_id)
    assert f"job {job_id} is cancelled" in browser.get(f"/act/stop?job_id={job_id}").text


def test_result_says_that_each_runner_enforces_a_rate_by_itself(browser, conn):
    hidden = browser.form(f"/act/limit?job_kind=reindex&tenant={make_tenant(conn)}")
    answer = browser.post("/act/limit", **hidden, max_rate="1/s")
    assert "only Python runners enforce this rate, each by itself" in browser.text(answer.headers["location"])


def test_job_on_a_vanished_runner_says_when_it_returns(browser, conn):
    runner = "web-1/7/0b1c8e0e-5f0a-4c53-9a77-3f1d2c4b5a69"
    call(conn, "announce_runner", runner_id=runner, kinds=["reindex"])
    job_id = enqueue(conn)
    age(conn, claim_one(conn, worker_id=runner)["id"], by=timedelta(minutes=5))
    assert "This job is running on web-1/7 since" in browser.text(f"/jobs/{job_id}")
    assert "/act/recover" not in browser.get(f"/jobs/{job_id}").text
    conn.execute("update mdm.aa_job_runner set expires_at = now()")
    assert "that runner has vanished, and the job returns" in browser.text(f"/jobs/{job_id}")
    assert "1 job recovered" in confirm(browser, href(browser, f"/jobs/{job_id}", "Recover"))


def test_refresh_of_another_tab_leaves_the_result_of_an_action(browser, conn):
    path = f"/act/stop?job_id={enqueue(conn)}"
    browser.post("/act/stop", **browser.form(path))
    assert "1 job cancelled" not in browser.get("/", **{"hx-request": "true"}).text
    assert "1 job cancelled" in browser.text("/")


def test_next_run_is_shown_in_the_time_zone_of_the_schedule(browser, conn):
    call(conn, "set_schedule", name="report", cron="30 9 1 1 *", job_kind="reindex", timezone="Asia/Tokyo")
    assert "-01-01 09:30 JST" in browser.text("/schedules")


def test_tenant_can_be_limited_in_a_kind_without_limits(browser, dashboard, conn):
    path = f"/jobs?tenant={make_tenant(conn)}"
    [form] = re.findall(r'<form id="new-limit".*?</form>', browser.get(path).text, re.DOTALL)
    assert "<option>reindex</option>" in form
    assert "new-limit" not in Browser(dashboard).log_in(MONITOR).get(path).text


def test_order_number_is_searched_for_unless_it_is_a_job_id(browser, conn):
    other = enqueue(conn)
    named, plain = (enqueue(conn, payload={"order": order}) for order in ("#99001", 99001))
    assert "There is no job 99001" in browser.text("/jobs?q=%2399001")
    assert listed(browser, "/jobs?q=%2399001") == [named]
    assert listed(browser, href(browser, "/jobs?q=%2399001", "Search for 99001 without the #")) == [plain]
    alike = enqueue(conn, payload={"order": f"#{other}"})
    assert listed(browser, href(browser, f"/jobs?q=%23{other}", f"Search keys and arguments for #{other}")) == [alike]
    assert "No jobs found. An argument is found only by its whole value." in browser.text("/jobs?q=order%3D990")
