"""From a warning to its remedy, in the dashboard and on the command line."""

from __future__ import annotations

import pytest

from browser import ADMIN, MONITOR, Browser
from factories.dashboard import bind
from factories.jobs import age, call, claim, claim_one, enqueue, fail, make_job, make_tenant, status
from incli import run

RUNNER = "web-1/7/0b1c8e0e-5f0a-4c53-9a77-3f1d2c4b5a69"


@pytest.mark.parametrize("way", ["dashboard", "command"])
def test_only_a_vanished_runner_can_be_recovered(dashboard, guarded, conn, way):
    def recover():
        if way == "command":
            return run(guarded.dsn(), "recover", "web-1/7", "--yes")[0] == 0
        return browser.post("/act/recover", runner=RUNNER).status_code == 303

    browser = Browser(dashboard).log_in(ADMIN)
    call(conn, "announce_runner", runner_id=RUNNER, kinds=["reindex"])
    job_id = enqueue(conn)
    age(conn, claim_one(conn, worker_id=RUNNER)["id"])
    assert "/act/recover" not in browser.get("/runners").text
    assert not recover()
    assert status(conn, job_id) == "running"
    conn.execute("update mdm.aa_job_runner set expires_at = now()")
    assert '"jobrunner recover web-1/7"' in browser.text("/")
    assert "/act/recover" in browser.get("/runners").text
    assert "Recover web-1/7?" in browser.text(f"/act/recover?runner={RUNNER}")
    assert recover()
    assert status(conn, job_id) == "pending"


@pytest.mark.parametrize("way", ["dashboard", "command"])
def test_retrying_jobs_can_all_run_now(dashboard, guarded, conn, way):
    for _ in range(10):
        enqueue(conn)
    for job in claim(conn, limit=10):
        fail(conn, job, "provider is down")
    browser = Browser(dashboard).log_in(ADMIN)
    assert "most often with: provider is down" in browser.text("/")
    assert "Run all matching retries now" in browser.text("/jobs?job_kind=reindex&status=pending&delayed=1")
    assert "Retry 10 jobs?" in browser.text("/act/retry?job_kind=reindex")
    assert claim(conn) == []
    if way == "command":
        assert run(guarded.dsn(), "jobs", "retry", "--kind", "reindex", "--yes")[0] == 0
    else:
        assert browser.post("/act/retry", job_kind="reindex").status_code == 303
    assert len(claim(conn, limit=99)) == 10


def test_bound_administrator_gets_no_buttons_for_shared_kinds(dashboard, conn):
    assert "/act/pause" in Browser(dashboard).log_in(ADMIN).get("/kinds/reindex").text
    bind(conn, ADMIN, make_tenant(conn))
    assert "/act/pause" not in Browser(dashboard).log_in(ADMIN).get("/kinds/reindex").text


def test_monitor_is_told_which_role_an_action_needs(dashboard, conn):
    job_id = make_job(conn, "dlq")["id"]
    assert "grant mdm_admin" in Browser(dashboard).log_in(MONITOR).get(f"/act/discard?job_id={job_id}").text
