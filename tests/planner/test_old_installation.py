"""What an operator does with a few jobs costs little among many newer ones, and a flood is cancelled as a set."""

import pytest

from factories.jobs import add_ended, call, enqueue, make_job, make_kind, make_tenant, value
from factories.waits import continue_job, send, start_parent, wait
from planner.plans import buffers

# As after trimming: the old rows that were kept lie among the new ones, so each range of the BRIN index has all times.
FILL_LOG = """
    insert into mdm.aa_audit_log (id, occurred_at, action, object_type, object_id) overriding system value
    select case when g % 50 = 0 then g - 50000 else g + 1000 end,
      case when g % 50 = 0 then '2000-01-01Z' else now() end, 'job_done', 'job', g + 1000
    from generate_series(1, 40000) g;
    select brin_summarize_new_values('mdm.ix_aa_audit_log_occurred_at')"""
FLOOD = """select count(*) from mdm.enqueue_jobs(
    (select jsonb_agg(jsonb_build_object('job_kind', 'reindex')) from generate_series(1, 2000)))"""


def warm_buffers(conn, query, *parameters):
    buffers(conn, query, *parameters)
    return buffers(conn, query, *parameters)


@pytest.mark.parametrize("index", ["(object_id) where object_type = 'job'", "(object_type, object_id)"])
def test_timeline_with_an_index_does_not_read_a_trimmed_log(make_database, index):
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "approval"})
    send(conn, "approval")
    call(conn, "stop_job", job_id=parent["id"])
    conn.execute(FILL_LOG)
    conn.execute(f"create index on mdm.aa_audit_log {index}")
    conn.execute("analyze mdm.aa_audit_log")
    timeline = {row["event"]: row["actor"] for row in call(monitor, "job_timeline", job_id=parent["id"])}
    assert timeline == dict.fromkeys(["enqueued", "signal", "stopped"], conn.info.user)
    pages = value(conn, "select pg_relation_size('mdm.aa_audit_log') / 8192")
    assert warm_buffers(monitor, "select * from mdm.job_timeline(%s)", parent["id"]) < pages / 2


@pytest.mark.parametrize(
    "index", ["(object_id) where object_type = 'signal'", "(tenant_id, object_id)", "using brin (object_id)"]
)
def test_other_indexes_do_not_count_as_one_by_job(conn, index):
    with conn.transaction(force_rollback=True):
        conn.execute(f"create index on mdm.aa_audit_log {index}")
        assert value(conn, "select mdm._has_audit_index_by_job()") is False


def test_groups_of_a_small_tenant_or_an_earlier_time_do_not_read_the_outage(make_database):
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    add_ended(conn, 5, tenant_id=make_tenant(conn, "Acme"), days_ago=3)
    add_ended(conn, 20_000, error="timeout " * 20)
    query = "select * from mdm.group_dead_jobs(jsonb_build_object(%s::text, %s::text))"
    two_days_ago = value(conn, "select now() - interval '2 days'").isoformat()
    for pair in (("tenant", "Acme"), ("completed_before", two_days_ago)):
        assert value(monitor, query, *pair) == 5
        assert warm_buffers(monitor, query, *pair) < 300


def test_superseding_job_does_not_read_all_keys(make_database):
    conn = make_database()()
    add_ended(conn, 2_000, state="done")
    conn.execute("analyze mdm.aa_job")  # no job has a key yet
    conn.execute("""insert into mdm.aa_job (job_kind, priority, max_attempts, idempotency_key)
                    select 'reindex', 100, 1, g from generate_series(1, 10000) g""")
    latest = continue_job(conn, start_parent(conn, idempotency_key="order"))
    assert warm_buffers(conn, "select mdm._superseding_job(j) from mdm.aa_job j where j.id = %s", latest) < 100


def test_cancelling_a_flood_calls_no_function_for_each_job(conn):
    calls = "select sum(calls) from pg_stat_xact_user_functions"
    conn.execute(FLOOD)
    with conn.transaction():
        conn.execute("set local track_functions = 'pl'")
        before = value(conn, calls) or 0
        assert len(call(conn, "stop_jobs", filter={"all": True}, limit=2000, dry_run=False)) == 2000
        assert value(conn, calls) - before < 100


@pytest.mark.slow
def test_dead_and_open_jobs_without_a_tenant_are_found_behind_100000_newer_ones(make_database):
    conn = make_database()()

    def found(**options):
        return [row["get_jobs"]["job_id"] for row in call(conn, "get_jobs", filter={"tenant_id": None, **options})]

    old = {state: make_job(conn, state)["id"] for state in ("done", "dlq", "failed", "running", "pending")}
    make_job(conn, "dlq", make_kind(conn, "other"), tenant_id=make_tenant(conn))
    add_ended(conn, 100_000, "other", state="done")
    new = enqueue(conn, "index_sync")
    kinds = ["reindex", "index_sync"]
    for state in ("dlq", "failed", "running"):
        assert found(statuses=[state]) == [old[state]]
    assert found(statuses=["pending", "dlq"]) == [new, old["pending"], old["dlq"]]
    assert found(statuses=["pending", "dlq"], before=old["pending"]) == [old["dlq"]]
    assert found(job_kinds=kinds) == [new]
    assert found(job_kinds=kinds, before=new) == [old[state] for state in ("pending", "running", "failed", "dlq")]
    assert found(job_kinds=kinds, statuses=["done"], before=new - 100_000) == [old["done"]]
