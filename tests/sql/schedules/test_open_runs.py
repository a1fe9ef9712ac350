"""A schedule without overlap has one open workflow at most, also when its runs are replayed."""

import pytest

from factories.jobs import call, claim, claim_one, fail, finish, make_due, make_job, make_tenant, refused, status, value
from factories.schedule_runs import cancelled_workflow, dead_run, fire, make_schedule, run, waiting_run
from factories.waits import CHILD, continue_job, resume, wait


@pytest.fixture(autouse=True)
def schedule(conn):
    make_schedule(conn)


def retry(conn, job_id):
    return value(conn, "select mdm.retry_job(%s)", job_id)


def replay_all(conn, **options):
    return [tuple(row.values()) for row in call(conn, "replay_jobs", filter={"all": True}, **options)]


def finish_workflow(conn):
    finish(conn, claim_one(conn))
    return resume(conn, kind="sync")[0]


def dead_workflow(conn):
    job_id = waiting_run(conn)
    fail(conn, finish_workflow(conn), retryable=False)
    return job_id


@pytest.mark.parametrize("start_newer", [run, waiting_run])
@pytest.mark.parametrize("end_older", [cancelled_workflow, dead_workflow])
def test_workflow_is_not_replayed_beside_a_newer_run(conn, end_older, start_newer):
    older_id = end_older(conn)
    newer_id = start_newer(conn)
    assert not retry(conn, older_id)
    with refused("MJ004", match=f"could overlap job {newer_id}, an unfinished run of schedule 'sync'"):
        call(conn, "replay_job", job_id=older_id)
    notes = {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=older_id)}
    assert f"until job {newer_id} has finished" in notes["superseded"]
    call(conn, "stop_job", job_id=newer_id)
    assert retry(conn, older_id)


def test_run_that_died_before_its_wait_is_not_replayed_beside_a_workflow(conn):
    older_id = dead_run(conn)
    waiting_run(conn)
    assert not retry(conn, older_id)


def test_finished_workflow_of_another_tenant_does_not_refuse_a_replay(conn):
    tenant_id = make_tenant(conn)
    make_schedule(conn, tenant_id=str(tenant_id))
    waiting_run(conn, tenant_id=tenant_id)
    finish(conn, finish_workflow(conn))
    first_id, second_id = dead_run(conn), dead_run(conn)
    assert replay_all(conn, dry_run=False) == [(first_id, "replayed"), (second_id, "replayed")]


def test_replayed_run_is_open_although_it_is_not_the_latest(conn):
    older_id = cancelled_workflow(conn)
    dead_run(conn)
    assert retry(conn, older_id)
    wait(conn, claim_one(conn, "sync"), CHILD)
    assert fire(conn) == 0
    assert run(conn) == older_id
    with refused("MJ004", match=f"job {older_id} of schedule"):
        call(conn, "run_schedule", name="sync")
    conn.execute("update mdm.aa_job_schedule set last_at = now() - interval '1 day'")
    assert value(conn, "select job_id from mdm.v_job_checks where cause = 'schedule'") == older_id
    finish(conn, finish_workflow(conn))
    assert fire(conn) == 1
    assert value(conn, "select replayed_job_id from mdm.aa_job_schedule") is None


def test_plain_runs_are_replayed_together_and_each_is_open(conn):
    job_ids = [dead_run(conn) for _ in range(3)]
    newest_id = run(conn)
    assert replay_all(conn, dry_run=False) == [(each, "replayed") for each in job_ids]
    for expected in (newest_id, *job_ids):
        assert fire(conn) == 0
        assert run(conn) == expected
        finish(conn, claim_one(conn, "sync"))
    assert fire(conn) == 1


def test_successor_without_the_lock_key_is_still_a_run_of_the_schedule(conn):
    first_id = run(conn)
    continue_job(conn, claim_one(conn, "sync"), job_kind="reindex", lock_key=None)
    last_id = continue_job(conn, claim_one(conn))
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where status = 'done'")
    call(conn, "purge_jobs")
    fail(conn, claim_one(conn), retryable=False)
    run(conn)
    assert not retry(conn, first_id)
    finish(conn, claim_one(conn, "sync"))
    assert retry(conn, first_id)
    assert run(conn) == last_id


def test_automatic_retry_is_not_refused_and_waits_for_a_workflow(conn):
    older_id = dead_run(conn)
    newer_id = run(conn)
    assert retry(conn, older_id)
    fail(conn, claim_one(conn, "sync"))
    wait(conn, claim_one(conn, "sync"), CHILD)
    make_due(conn, newer_id)
    assert claim(conn, "sync") == []
    assert status(conn, newer_id) == "pending"
    finish(conn, finish_workflow(conn))
    assert claim_one(conn, "sync")["id"] == newer_id


@pytest.mark.parametrize(("dry_run", "outcome"), [(True, "would_replay"), (False, "replayed")])
def test_filter_replays_one_workflow_and_reaches_the_other_jobs(conn, dry_run, outcome):
    run_ids = [dead_workflow(conn) for _ in range(4)]
    other_id = make_job(conn, "dlq")["id"]
    expected = [(run_ids[0], outcome), (run_ids[1], "superseded"), (other_id, outcome)]
    assert replay_all(conn, limit=3, dry_run=dry_run) == expected


def test_other_schedules_and_tenants_are_no_obstacle(conn):
    tenant_id = make_tenant(conn)
    make_schedule(conn, tenant_id=str(tenant_id))
    make_schedule(conn, "other")
    older_id = cancelled_workflow(conn, tenant_id=tenant_id)
    waiting_run(conn)
    waiting_run(conn, "other")
    assert retry(conn, older_id)
    assert run(conn, tenant_id=tenant_id) == older_id


@pytest.mark.parametrize("change", ["alter_schedule('sync', '{\"overlap\": true}')", "drop_schedule('sync')"])
def test_replay_is_free_once_the_schedule_no_longer_forbids_overlap(conn, change):
    older_id = cancelled_workflow(conn)
    waiting_run(conn)
    conn.execute(f"select mdm.{change}")
    assert retry(conn, older_id)
