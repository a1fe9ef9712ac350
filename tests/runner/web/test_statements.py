"""What pages say about refusals, limits and jobs in unusual states."""

import re
from html import unescape

import pytest

from browser import ADMIN, Browser
from factories.dashboard import bind
from factories.jobs import call, enqueue, make_tenant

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
    form = browser.get(f"/act/limit?job_kind=reindex&tenant={make_tenant(conn)}").text
    hidden = {name: unescape(text) for name, text in re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', form)}
    answer = browser.post("/act/limit", **hidden, max_rate="1/s")
    assert "only Python runners enforce this rate, each by itself" in browser.text(answer.headers["location"])
