"""run_sql_jobs: kinds whose work is SQL, without a runner."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any
from uuid import UUID

import psycopg
import pytest

from factories.entities import add_entities, make_stale, make_type, progress, stale, walk
from factories.jobs import (
    actions,
    age,
    call,
    claim_one,
    enqueue,
    job,
    make_job,
    make_tenant,
    refused,
    status,
    value,
    violations,
)
from runnerkit import eventually

Connection = psycopg.Connection[Any]


def run(conn: Connection, *parameters: Any) -> None:
    """Call the procedure."""
    conn.execute(f"call mdm.run_sql_jobs({', '.join(['%s'] * len(parameters))})", parameters)


@pytest.fixture
def tenant(conn: Connection) -> UUID:
    """A tenant with 2,500 things: three chunks."""
    tenant_id = make_tenant(conn)
    type_id = make_type(conn, searchable=["name"])
    add_entities(conn, tenant_id, type_id, ({"name": f"thing {number}"} for number in range(2500)))
    make_stale(conn)
    return tenant_id


def test_run_sql_jobs_reindexes_in_chunks(conn: Connection, tenant: UUID) -> None:
    job_id = enqueue(conn, payload={"entity_type": "thing"}, tenant_id=tenant)
    run(conn)
    assert status(conn, job_id) == "done"
    assert stale(conn) == 0
    assert actions(conn, job_id) == ["job_enqueued", "job_done"]
    place = progress(conn, job_id)
    assert place is not None
    assert place["chunks"] == 3
    assert job(conn, job_id)["heartbeat_at"] > datetime.fromisoformat(place["started_at"]), (
        "every chunk begins with a heartbeat"
    )
    assert violations(conn) == {}


def test_run_sql_jobs_treats_null_as_the_default(conn: Connection) -> None:
    job_id = enqueue(conn, "cleanup_jobs")
    run(conn, None, None)
    assert status(conn, job_id) == "done"


def test_run_sql_jobs_cleans_up(conn: Connection) -> None:
    stuck = make_job(conn, "running", "index_sync")["id"]
    age(conn, stuck)
    old = make_job(conn, "done")["id"]
    conn.execute("update mdm.aa_job set completed_at = '2020-01-01Z' where id = %s", (old,))
    cleanup = enqueue(conn, "cleanup_jobs")

    run(conn)

    assert (status(conn, cleanup), status(conn, stuck), status(conn, old)) == ("done", "pending", "gone")


def test_run_sql_jobs_fails_a_job_the_usual_way_and_goes_on(conn: Connection) -> None:
    bad = enqueue(conn, payload={"entity_type": "no such type"})
    good = enqueue(conn, "cleanup_jobs")
    run(conn)
    assert status(conn, good) == "done"
    assert status(conn, bad) == "dlq"
    assert "MJ005" in job(conn, bad)["last_error"]


def test_run_sql_jobs_retries_what_may_work_later(conn: Connection, tenant: UUID) -> None:
    conn.execute("alter table mdm.ddm_entity add constraint broken check (search_vector = 'stale') not valid")
    try:
        job_id = enqueue(conn, payload={"entity_type": "thing"}, tenant_id=tenant)
        run(conn)
    finally:
        conn.execute("alter table mdm.ddm_entity drop constraint broken")
    row = job(conn, job_id)
    assert (row["status"], row["attempts"]) == ("pending", 1)
    assert "broken" in row["last_error"]


def test_run_sql_jobs_releases_a_blocked_job(
    conn: Connection, connect: Callable[..., Connection], tenant: UUID
) -> None:
    writer = connect(autocommit=False)
    writer.execute("update mdm.ddm_entity set entity_key = entity_key where tenant_id = %s", (tenant,))
    job_id = enqueue(conn, payload={"entity_type": "thing"}, tenant_id=tenant)
    run(conn)
    row = job(conn, job_id)
    assert (row["status"], row["attempts"], row["releases"]) == ("pending", 0, 1)
    assert row["last_error"].startswith("released: reindex waits for")


def test_run_sql_jobs_keeps_to_its_kinds_and_limit(conn: Connection) -> None:
    mine = [enqueue(conn, "cleanup_jobs") for _ in range(3)]
    other = enqueue(conn, "index_sync")
    run(conn, ["cleanup_jobs", "index_sync"], 2)
    assert [status(conn, each) for each in mine] == ["done", "done", "pending"]
    assert status(conn, other) == "pending"


def test_run_sql_job_step_refuses_other_kinds_and_lost_leases(conn: Connection) -> None:
    claimed = make_job(conn, "running", "index_sync")
    with refused("MJ005", match="index_sync"):
        conn.execute("select mdm.run_sql_job_step(%s, %s)", (claimed["id"], claimed["lease_no"]))
    enqueue(conn, "cleanup_jobs")
    lost = claim_one(conn, "cleanup_jobs")
    with refused("MJ001"):
        conn.execute("select mdm.run_sql_job_step(%s, %s)", (lost["id"], lost["lease_no"] + 1))


@pytest.mark.parametrize("role", ["mdm_worker", "mdm_admin"])
def test_run_sql_jobs_works_for_workers_and_administrators(
    conn: Connection, connect: Callable[..., Connection], role: str
) -> None:
    job_id = enqueue(conn, "cleanup_jobs")
    run(connect(role=role))
    assert status(conn, job_id) == "done"


@pytest.fixture
def interrupt(conn, connect, tenant):
    """Return a function that cancels an administrator's call while its reindex is at the entity with this index."""
    entities = walk(conn, tenant, value(conn, "select id from mdm.ddm_entity_type"))
    conn.execute("""
        create function public.hold_up() returns trigger language plpgsql as $$
        begin
          perform pg_advisory_xact_lock_shared(uuid_hash(new.id));
          return new;
        end $$;
        create trigger hold_up before update on mdm.ddm_entity for each row execute function public.hold_up()""")

    def interrupt(index, meanwhile=lambda: None):
        admin = connect(role="mdm_admin")
        holder = connect(autocommit=False)
        holder.execute("select pg_advisory_xact_lock(uuid_hash(%s))", (entities[index],))
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(run, admin)
            eventually(lambda: value(conn, "select pg_blocking_pids(%s)", admin.info.backend_pid))
            meanwhile()
            admin.cancel_safe()
            with pytest.raises(psycopg.errors.QueryCanceled, match="due to user request"):
                running.result()
        holder.rollback()

    yield interrupt
    conn.execute("drop function public.hold_up() cascade")


def request_reindex(conn, tenant):
    return value(conn, "select mdm.request_reindex(%s, 'thing')", tenant)


def test_interrupted_job_resumes_without_losing_an_attempt(conn, tenant, interrupt):
    job_id = request_reindex(conn, tenant)
    interrupt(1500)
    assert status(conn, job_id) == "pending"
    assert job(conn, job_id)["attempts"] == 0
    run(conn)
    assert status(conn, job_id) == "done"
    assert progress(conn, job_id)["chunks"] == 3
    assert violations(conn) == {}


@pytest.mark.parametrize("index", [0, 1500])
def test_scope_can_be_reindexed_right_after_an_interruption(conn, tenant, interrupt, index):
    request_reindex(conn, tenant)
    interrupt(index)
    make_stale(conn)
    job_id = request_reindex(conn, tenant)
    run(conn)
    assert status(conn, job_id) == "done"
    assert stale(conn) == 0


def test_new_request_does_not_discard_the_progress_of_an_interrupted_job(conn, connect, tenant, interrupt):
    job_id = request_reindex(conn, tenant)
    interrupt(1500, meanwhile=lambda: request_reindex(conn, tenant))
    assert status(conn, job_id) == "pending"


def test_interrupted_job_that_had_only_the_rest_of_a_call_loses_no_attempt(conn, tenant, interrupt):
    first = enqueue(conn, "cleanup_jobs", priority=1)
    job_id = request_reindex(conn, tenant)
    interrupt(0)
    assert status(conn, first) == "done"
    assert status(conn, job_id) == "pending"
    assert job(conn, job_id)["attempts"] == 0


def test_job_whose_first_step_never_fits_dies(conn, tenant, interrupt):
    job_id = request_reindex(conn, tenant)
    conn.execute("update mdm.aa_job set max_attempts = 2")
    interrupt(0)
    assert status(conn, job_id) == "pending"
    interrupt(0)
    assert status(conn, job_id) == "dlq"
    assert "canceling statement" in job(conn, job_id)["last_error"]


def test_job_that_never_fits_dies_although_each_call_starts_with_another(conn, tenant, interrupt):
    job_id = request_reindex(conn, tenant)
    conn.execute("update mdm.aa_job set max_attempts = 2")
    attempts = []
    for _ in range(5):
        enqueue(conn, "cleanup_jobs", priority=1)
        interrupt(0)
        attempts.append(job(conn, job_id)["attempts"])
    assert attempts == [0, 0, 0, 1, 2]
    assert status(conn, job_id) == "dlq"


@pytest.mark.slow
def test_job_that_commits_steps_between_its_interruptions_loses_no_attempt(conn, tenant, interrupt):
    job_id = request_reindex(conn, tenant)
    for index in [0] * 3 + [1500] * 3 + [2400] * 3:
        enqueue(conn, "cleanup_jobs", priority=1)
        interrupt(index)
    assert job(conn, job_id)["attempts"] == 0


def test_interruption_is_raised_although_the_job_was_cancelled_meanwhile(conn, connect, tenant, interrupt):
    job_id = request_reindex(conn, tenant)
    canceller = connect()
    with ThreadPoolExecutor(1) as pool:

        def cancel():  # waits for the step, and gets the job as soon as that is rolled back
            pool.submit(call, canceller, "cancel_job", job_id=job_id)
            eventually(lambda: value(conn, "select pg_blocking_pids(%s)", canceller.info.backend_pid))

        interrupt(0, meanwhile=cancel)
    assert status(conn, job_id) == "failed"
