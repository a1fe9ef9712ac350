"""mdm.enqueue_waiting_work finds the work that no trigger has enqueued."""

import pytest

from factories.attachments import attach
from factories.entities import make_type
from factories.jobs import claim_one, make_tenant, value

# The key of a job without a tenant names its transaction.
JOBS = """select job_kind, tenant_id, payload, case when tenant_id is not null then idempotency_key end, lock_key
    from mdm.aa_job
    where job_kind <> 'reindex' order by job_kind, id"""
NOTHING = {"imports": 0, "scans": 0, "indexes": 0}


@pytest.fixture
def expected(conn):
    """The jobs that the triggers enqueue for some work, which has then lost them."""
    tenant = make_tenant(conn)
    type_id = make_type(conn, searchable=["name"], other=["note"])
    conn.execute("update mdm.ddm_entity_type set is_external_source_target = true")
    for status in "pending", "pending", "pending", "uploading", "pending":
        upload = value(conn, "select mdm.create_import(%s, %s, 'a.csv')", tenant, type_id)
        conn.execute("update mdm.aa_import set status = %s where id = %s", (status, upload))
    for status in "pending", "clean":
        attach(conn, tenant, "a.txt", 3, status)
    jobs = conn.execute(JOBS).fetchall()
    conn.execute("delete from mdm.aa_job; delete from mdm.aa_import_state")
    return jobs


def enqueue_waiting_work(conn):
    return value(conn, "select mdm.enqueue_waiting_work()")


def test_jobs_are_those_of_the_triggers_and_come_once(conn, expected):
    assert enqueue_waiting_work(conn) == {"imports": 4, "scans": 1, "indexes": 2}
    assert conn.execute(JOBS).fetchall() == expected
    for kind in "bulk_import", "virus_scan", "index_sync":
        claim_one(conn, kind)
    assert enqueue_waiting_work(conn) == NOTHING


def test_disabled_kinds_wait(conn, expected):
    conn.execute("update mdm.aa_job_kind set enabled = false")
    assert enqueue_waiting_work(conn) == NOTHING


@pytest.mark.parametrize(("table", "indexes"), [("ddm_entity_type", 0), ("ddm_entity_type_attribute", 1)])
def test_deleted_types_and_attributes_get_no_index(conn, expected, table, indexes):
    with conn.transaction(force_rollback=True):
        conn.execute(f"alter table mdm.{table} add deleted_at timestamptz default now()")
        assert enqueue_waiting_work(conn)["indexes"] == indexes
