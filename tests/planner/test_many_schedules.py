"""Changing a schedule, or claiming beside it, costs about the same however many there are."""

import pytest

from factories.jobs import make_kind, make_tenant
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
        for call in CALLS:
            query = "select mdm." + call.format(name=name, tenant=tenant_id)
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
