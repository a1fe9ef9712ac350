"""A reindex reports the entities that it has checked as the progress of its job."""

import pytest

from factories.entities import add_entities, chunk, make_type, set_searchable
from factories.jobs import call, claim_one, fail, release, value


@pytest.fixture
def thing(conn, tenant):
    type_id = make_type(conn, "thing", ["name"], ["note"])
    add_entities(conn, tenant, type_id, [{"name": "n"}] * 5)
    return type_id


@pytest.fixture
def started(conn, tenant, thing):
    """A claimed reindex that has checked three entities."""
    conn.execute("select mdm.request_reindex(%s)", (tenant,))
    claimed = claim_one(conn)
    chunk(conn, claimed, 3)
    return claimed


def progress(conn, job_id):
    return value(conn, "select progress from mdm.get_job(%s)", job_id)


def checked(count):
    return {"done": count, "total": None, "note": "entities checked"}


def test_progress_stays_under_a_pause_and_goes_on_without_a_runner(conn, started):
    conn.execute("select mdm.pause_kind('reindex')")
    chunk(conn, started)
    assert progress(conn, started["id"]) == checked(3)
    conn.execute("select mdm.resume_kind('reindex')")
    conn.execute("call mdm.run_sql_jobs('{reindex}')")
    assert progress(conn, started["id"]) == checked(5)


def test_progress_starts_over_with_the_pass_even_if_that_must_wait(conn, connect, thing, started):
    set_searchable(conn, thing, "note", True)
    writer = connect(autocommit=False)
    writer.execute("update mdm.ddm_entity set attributes = '{}'")
    assert chunk(conn, started)["blocked_by"] is not None
    assert progress(conn, started["id"]) == checked(0)


def test_job_that_will_start_from_the_beginning_shows_no_progress(conn, tenant, started):
    release(conn, started)
    assert value(conn, "select mdm.request_reindex(%s)", tenant) == started["id"]
    assert progress(conn, started["id"]) is None


def test_replayed_job_counts_from_the_beginning(conn, started):
    fail(conn, started, retryable=False)
    call(conn, "replay_job", job_id=started["id"])
    assert progress(conn, started["id"]) is None
    chunk(conn, claim_one(conn), 2)
    assert progress(conn, started["id"]) == checked(2)
