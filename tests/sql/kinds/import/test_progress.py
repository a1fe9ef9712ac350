"""An import reports its rows as the progress of its job, and its counts as the result."""

import pytest

from factories.entities import make_type
from factories.jobs import call, enqueue, fail, value
from factories.uploads import chunk, claimed_import, run_chunks, upload


@pytest.fixture
def import_id(conn, tenant):
    """Six rows, of which the second and the last have no key."""
    given = [(key, {"name": "n"}) for key in ("a", None, "c", "d", "e", None)]
    return upload(conn, tenant, make_type(conn, "thing", ["name"]), given)


def progress(conn, claimed):
    return value(conn, "select progress from mdm.get_job(%s)", claimed["id"])


def test_progress_counts_stored_and_rejected_rows_through_a_pause_and_a_replay(conn, connect, import_id):
    worker = connect(role="mdm_worker")
    claimed = claimed_import(worker)
    chunk(worker, claimed)
    assert progress(conn, claimed) == {"done": 0, "total": 6, "note": "0 stored, 0 rejected"}
    chunk(worker, claimed, 3)
    halfway = {"done": 3, "total": 6, "note": "2 stored, 1 rejected"}
    assert progress(conn, claimed) == halfway

    conn.execute("select mdm.pause_kind('bulk_import')")
    chunk(worker, claimed)
    assert progress(conn, claimed) == halfway
    conn.execute("select mdm.resume_kind('bulk_import')")

    fail(worker, claimed_import(worker), retryable=False)
    call(conn, "replay_job", job_id=claimed["id"])
    assert progress(conn, claimed) == halfway
    run_chunks(worker, claimed_import(worker))
    assert progress(conn, claimed) == {"done": 6, "total": 6, "note": "4 stored, 2 rejected"}


def test_pass_over_corrected_rows_is_not_shown_as_complete_at_its_start(conn, import_id):
    run_chunks(conn, claimed_import(conn))
    conn.execute("update mdm.aa_import_row set status = 'pending', entity_key = 'b' where row_no = 2")
    conn.execute("update mdm.aa_import set status = 'pending', completed_at = null")
    claimed = claimed_import(conn)
    chunk(conn, claimed)
    assert progress(conn, claimed) == {"done": 1, "total": 2, "note": "0 stored, 1 rejected"}
    run_chunks(conn, claimed)
    assert progress(conn, claimed) == {"done": 2, "total": 2, "note": "1 stored, 1 rejected"}


def test_counts_are_the_result_of_the_job_and_of_a_second_one(conn, connect, tenant, import_id):
    worker = connect(role="mdm_worker")
    result = "select result from mdm.get_job(%s)"
    first = claimed_import(worker)
    for _ in range(2):
        chunk(worker, first, 3)
    assert value(conn, result, first["id"]) is None
    run_chunks(worker, first, 3)
    assert value(conn, result, first["id"]) == {"rows_imported": 4, "rows_rejected": 2}

    second_id = enqueue(conn, "bulk_import", {"import_id": str(import_id)}, tenant_id=tenant)
    run_chunks(worker, claimed_import(worker))
    assert value(conn, result, second_id) == {"rows_imported": 4, "rows_rejected": 2}
