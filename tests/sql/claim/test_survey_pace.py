"""A survey delays the job of its claim, so a queue without floors takes few."""

import pytest

from factories.floors import take_survey
from factories.jobs import claim, enqueue_many, value

MARK = "select max(mark) from mdm.aa_job_survey"


@pytest.mark.parametrize(
    ("last_survey", "jobs", "is_taken"),
    [
        ("has_floors = false", 499, False),
        ("has_floors = false", 500, True),
        ("taken_at = taken_at - interval '1 minute'", 49, False),
        ("taken_at = taken_at - interval '1 minute'", 50, True),
        ("has_floors = true", 50, True),
        ("held_since = taken_at", 50, True),
    ],
)
def test_claim_takes_a_survey_once_enough_jobs_have_ended(conn, last_survey, jobs, is_taken):
    take_survey(conn)
    enqueue_many(conn, "reindex", jobs)
    conn.execute("update mdm.aa_job set status = 'done', completed_at = now()")
    conn.execute(f"update mdm.aa_job_survey set next_at = '-infinity', {last_survey}; reset mdm.survey_at")
    before = value(conn, MARK)
    claim(conn, "reindex")
    assert (value(conn, MARK) > before) == is_taken
