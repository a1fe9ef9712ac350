"""The dashboard names the task of a job whose kind many tasks share."""

import re
from html import unescape

import pytest

from browser import ADMIN, Browser, confirm, listed
from factories.jobs import status
from factories.tasks import SHARED_KINDS, dead_task


@pytest.mark.parametrize("kind", SHARED_KINDS)
def test_dead_tasks_are_told_apart_and_replayed_separately(dashboard, conn, kind):
    browser = Browser(dashboard).log_in(ADMIN)
    job_ids = [dead_task(conn, kind, name, page=7) for name in ("<b>purge", "wiki.index", "")]
    assert f'<b>purge {kind} {{"args": [], "kwargs": {{"page": 7}}' in browser.text("/jobs")
    assert listed(browser, "/jobs?q=index") == [job_ids[1]]
    assert f"wiki.index #{job_ids[1]}" in browser.text(f"/jobs/{job_ids[1]}")
    assert "3 jobs in 3 groups" in browser.text("/dead")
    for replayed in (1, 2):  # the latest group comes first
        first_link = re.findall(r'href="([^"]*)">Replay<', browser.get("/dead").text)[0]
        confirm(browser, unescape(first_link))
        assert [status(conn, job_id) for job_id in job_ids] == ["dlq"] * (3 - replayed) + ["pending"] * replayed
