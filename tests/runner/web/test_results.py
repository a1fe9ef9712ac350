"""The page of a job says why its result is missing."""

from psycopg.types.json import Jsonb

from browser import ADMIN, Browser
from factories.jobs import call, finish, make_job


def test_reason_for_a_lost_result_is_shown_as_text(dashboard, conn):
    plain = make_job(conn, "done")
    lost = make_job(conn, "running")
    step = {"name": "jobrunner.dropped_result", "value": Jsonb("<b> is not JSON")}
    call(conn, "save_step", job_id=lost["id"], lease_no=lost["lease_no"], **step)
    finish(conn, lost)
    browser = Browser(dashboard).log_in(ADMIN)
    assert "its result was not stored: <b> is not JSON" in browser.text(f"/jobs/{lost['id']}")
    assert "not stored" not in browser.text(f"/jobs/{plain['id']}")


def test_error_after_the_finish_is_shown_as_text_and_not_as_a_failed_attempt(dashboard, conn):
    done = make_job(conn, "running")
    finish(conn, done)
    call(conn, "save_late_errors", job_ids=[done["id"]], lease_nos=[done["lease_no"]], errors=["<b> came late"])
    text = Browser(dashboard).log_in(ADMIN).text(f"/jobs/{done['id']}")
    assert "an error after it had finished: <b> came late" in text
    assert "Attempt 1 failed" not in text
