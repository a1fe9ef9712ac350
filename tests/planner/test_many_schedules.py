"""Changing a schedule, or claiming beside it, costs about the same however many there are."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim, claim_one, finish, make_kind, make_tenant
from factories.schedule_runs import dead_run, make_schedule, replayed_runs
from factories.waits import CHILD, clear_jobs, resume
from planner.plans import buffers

FILL = """
    insert into mdm.aa_job_schedule (
      tenant_id, name, job_kind, payload, cron, timezone, missed, next_at, due_at, planned_at)
    select case when n %% 2 = 0 then %s::uuid end, n::text, 'report', '{}', '@yearly', 'UTC', 'once',
      now() + interval '1 hour', now() + interval '1 hour', now()
    from generate_series(%s::int, %s::int) n
"""
CALLS = [
    "set_schedule('new', '@daily', 'report', p_tenant_id => {tenant}, p_timezone => 'Asia/Tokyo')",
    "set_schedule('{name}', '@daily', 'report', p_tenant_id => {tenant}, p_timezone => 'Asia/Tokyo')",
    "alter_schedule('{name}', jsonb_build_object('cron', '@daily'), {tenant})",
    *(f"{verb}_schedule('{{name}}', {{tenant}})" for verb in ("pause", "resume", "run", "drop")),
    "run_schedules()",
    "set_app_schedule('new', '@daily', jsonb_build_object('job_kind', 'report', 'tenant_id', {tenant}))",
    "get_app_schedules({tenant}, '{name}')",
    "get_app_schedules(gen_random_uuid())",
    "run_app_schedule('{name}', {tenant})",
    "change_app_schedule('{name}', 'drop', {tenant})",
]


def costs(conn, tenant):
    found = {}
    for name, tenant_id in (("99", "null::uuid"), ("100", f"'{tenant}'")):
        for each in CALLS:
            query = "select mdm." + each.format(name=name, tenant=tenant_id)
            for _ in range(7):  # until the plans are cached
                with conn.transaction(force_rollback=True):
                    found[query] = buffers(conn, query)
    return found


@pytest.mark.slow
def test_changing_one_of_many_schedules_costs_about_the_same(make_database):
    conn = make_database()()
    make_kind(conn, "report")
    tenant = make_tenant(conn)
    conn.execute(FILL, [tenant, 1, 100])
    conn.execute("analyze mdm.aa_job_schedule")
    few = costs(conn, tenant)
    conn.execute(FILL, [tenant, 101, 100_000])
    many = costs(conn, tenant)
    print(*(f"{few[query]:5} {many[query]:5} {query}" for query in few), sep="\n")  # shown by pytest -s
    assert {query: (few[query], many[query]) for query in few if many[query] > 1.5 * few[query] + 15} == {}


def test_worker_of_one_tenant_does_not_read_the_schedules_that_wait_for_other_workers(make_database):
    conn = make_database()()
    make_kind(conn, "report")
    own, other = make_tenant(conn), make_tenant(conn)
    query = f"select mdm.announce_runner('runner', '{{report}}', '{{{own}}}')"
    few = min(buffers(conn, query) for _ in range(3))
    conn.execute(FILL, [other, 1, 5000])
    conn.execute("update mdm.aa_job_schedule set awaits_worker = true")
    conn.execute(FILL, [own, 5001, 10_000])
    assert min(buffers(conn, query) for _ in range(3)) < few + 15


HISTORY = """
    insert into mdm.aa_job (job_kind, priority, max_attempts, status, attempts, completed_at, lock_key)
    select 'sync', 1, 1, (array['done', 'dlq', 'failed'])[n % 3 + 1]::mdm.job_status, 1, now(), 'schedule:sync'
    from generate_series(1, 30000) n
"""


def costs_of_starting_a_run(conn, dead_id):
    found = {}
    for query in (
        "select mdm.run_schedules()",
        "select mdm.run_app_schedule('sync')",
        f"select mdm.retry_job({dead_id})",
    ):
        for _ in range(7):  # until the plans are cached
            with conn.transaction(force_rollback=True):
                conn.execute("update mdm.aa_job_schedule set next_at = now() - interval '1 hour', due_at = now()")
                found[query] = buffers(conn, query)
    return found


@pytest.mark.slow
def test_schedule_without_overlap_does_not_read_its_history(make_database):
    conn = make_database()()
    make_schedule(conn)
    replayed_id, dead_id = dead_run(conn), dead_run(conn)
    call(conn, "replay_job", job_id=replayed_id)
    finish(conn, claim_one(conn, "sync"))
    few = costs_of_starting_a_run(conn, dead_id)
    conn.execute(HISTORY)
    many = costs_of_starting_a_run(conn, dead_id)
    assert {query: (few[query], many[query]) for query in few if many[query] > 1.5 * few[query] + 15} == {}


def cost_of_a_replayed_workflow(conn, count):
    """Return the buffers for the wait of one of many replayed runs, and for a claim during that wait."""
    found = []
    for run_id in replayed_runs(conn, count)[:8]:  # until the plans are cached
        claimed = claim_one(conn, "sync")
        assert claimed["id"] == run_id
        assert claim(conn, "sync", limit=1000) == []
        cost = buffers(
            conn, "select mdm.wait_for_jobs(%s, %s, 'first', %s)", run_id, claimed["lease_no"], Jsonb([CHILD])
        )
        found.append(cost + buffers(conn, "select * from mdm.claim_job(p_worker_id => 'w', p_kinds => '{sync}')"))
        finish(conn, claim_one(conn))
        finish(conn, resume(conn, kind="sync")[0])
    clear_jobs(conn)
    return min(found)


@pytest.mark.slow
def test_one_of_a_thousand_replayed_runs_costs_about_the_same(make_database):
    conn = make_database()()
    conn.execute("set mdm.sweep = 'always'")
    make_schedule(conn)
    few = cost_of_a_replayed_workflow(conn, 50)
    many = cost_of_a_replayed_workflow(conn, 1000)
    print(few, many)  # shown by pytest -s
    assert many < 1.5 * few + 15
