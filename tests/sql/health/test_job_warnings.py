"""Each incident gives a warning and a gauge, and a healthy system gives none."""

from datetime import timedelta

import pytest

from factories.dashboard import bind
from factories.jobs import (
    age,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    make_tenant,
    rows,
    value,
)

MONITOR = "test_mdm_monitor"


@pytest.fixture
def monitor(connect):
    return connect(role="mdm_monitor")


def warnings(conn):
    found = rows(conn, "select * from mdm.v_job_health where warning is not null")
    return {(row["subject"], row["item"]): f"{row['value']}: {row['warning']}" for row in found}


def gauges(conn):
    return conn.execute(
        "select substr(metric, 18), tenant_id, job_kind, value from mdm.job_metrics() where metric ~ '_warning_'"
    ).fetchall()


def announce(conn, runner_id="r1", kinds=("reindex",), **parameters):
    call(conn, "announce_runner", runner_id=runner_id, kinds=list(kinds), **parameters)


def wait_two_minutes(conn):
    conn.execute(
        """update mdm.aa_job
           set created_at = created_at - d, available_at = available_at - d, due_at = due_at - d,
             completed_at = completed_at - d, claimed_at = claimed_at - d
           from (select interval '2 minutes') s (d)"""
    )


def vanish(conn, runner_id):
    conn.execute(
        "update mdm.aa_job_runner set seen_at = now() - interval '91 s', expires_at = now() where runner_id = %s",
        (runner_id,),
    )


def fail_jobs(conn, count, tenant=None, error="HTTP 503 for request {id}"):
    for _ in range(count):
        enqueue(conn, tenant_id=tenant)
    for job in claim(conn, limit=count):
        fail(conn, job, error.format(id=job["id"]))


def test_kind_without_a_runner_is_named_after_a_minute(conn, monitor):
    announce(conn, kinds=["index_sync"])
    enqueue(conn)
    assert warnings(monitor) == {}
    wait_two_minutes(conn)
    assert list(warnings(monitor)) == [("reindex", "no runner")]
    assert gauges(monitor) == [("no_runner", None, "reindex", 1)]
    call(conn, "pause_kind", job_kind="reindex")
    assert gauges(monitor) == []
    call(conn, "resume_kind", job_kind="reindex")
    announce(conn, "r2")
    assert warnings(monitor) == {}


def test_parked_jobs_are_due(conn, monitor):
    enqueue(conn, "index_sync", lock_key="a")
    claim_one(conn, "index_sync")
    enqueue(conn, lock_key="a")
    assert claim(conn) == []
    wait_two_minutes(conn)
    assert gauges(monitor) == [("no_runner", None, "reindex", 1)]
    found = {row["metric"]: row["value"] for row in call(monitor, "job_metrics") if row["job_kind"] == "reindex"}
    assert (found["mdm_jobs_due"], found["mdm_jobs_waiting"], found["mdm_jobs_paused"]) == (1, 1, 0)


def test_runner_of_another_tenant_does_not_count(conn, monitor):
    served, other = make_tenant(conn), make_tenant(conn)
    announce(conn, tenant_ids=[served])
    enqueue(conn, tenant_id=served)
    enqueue(conn, tenant_id=other)
    wait_two_minutes(conn)
    assert gauges(monitor) == [("no_runner", None, "reindex", 1)]
    bind(conn, MONITOR, served)
    assert warnings(monitor) == {}


def test_rolling_deployment_and_unregistered_workers_raise_nothing(conn, monitor):
    announce(conn, "old")
    enqueue(conn)
    enqueue(conn)
    job = claim_one(conn, worker_id="old")
    wait_two_minutes(conn)
    announce(conn, "old", kinds=[])
    assert gauges(monitor) == []
    finish(conn, job)
    assert gauges(monitor) == []


def test_vanished_runner_is_named_until_it_is_recovered(conn, monitor):
    announce(conn, "gone")
    job_id = enqueue(conn)
    age(conn, claim_one(conn, worker_id="gone")["id"], by=timedelta(seconds=91))
    assert warnings(monitor) == {}
    vanish(conn, "gone")
    announce(conn, "other")
    assert '"jobrunner recover gone"' in warnings(monitor)["(runners)", "vanished runner"]
    assert gauges(monitor) == [("vanished_runner", None, None, 1)]
    assert "has vanished" in value(monitor, "select detail from mdm.explain_job(%s)", job_id)
    call(conn, "recover_runner", worker_id="gone")
    assert warnings(monitor) == {}
    assert rows(conn, "select runner_id from mdm.aa_job_runner") == [{"runner_id": "other"}]


def test_retrying_jobs_name_their_tenant_and_commonest_error(conn, monitor):
    acme, other = make_tenant(conn, "acme"), make_tenant(conn, "other")
    announce(conn)
    fail_jobs(conn, 2, other)
    fail_jobs(conn, 1, acme, "timeout")
    fail_jobs(conn, 6, acme)
    assert warnings(monitor) == {}
    fail_jobs(conn, 3, acme)
    assert warnings(monitor)["reindex", "retrying"].startswith("10 jobs of tenant acme, most often with: HTTP 503 for")
    assert gauges(monitor) == [("retrying", acme, "reindex", 10)]
    call(conn, "pause_kind", job_kind="reindex")
    assert gauges(monitor) == []
    call(conn, "resume_kind", job_kind="reindex")
    bind(conn, MONITOR, other)
    assert warnings(monitor) == {}


def test_retrying_jobs_are_dated_from_their_first_failure(conn, monitor):
    announce(conn)
    fail_jobs(conn, 10, make_tenant(conn))
    [first] = rows(conn, "select min(saved_at) as since from mdm.aa_job_step")
    assert rows(monitor, "select since from mdm.v_job_checks where item = 'retrying'") == [first]


def test_retries_across_tenants_are_one_warning_unless_more_jobs_succeed(conn, monitor):
    announce(conn)
    for _ in range(5):
        fail_jobs(conn, 2, make_tenant(conn))
    assert warnings(monitor)["reindex", "retrying"].startswith("10 jobs of 5 tenants")
    for _ in range(11):
        make_job(conn, "done")
    assert warnings(monitor) == {}


def test_successes_of_other_tenants_do_not_hide_a_tenants_retries(conn, monitor):
    acme, other = make_tenant(conn, "acme"), make_tenant(conn, "other")
    announce(conn)
    fail_jobs(conn, 10, acme)
    for _ in range(11):
        make_job(conn, "done", tenant_id=other)
    assert gauges(monitor) == [("retrying", acme, "reindex", 10)]


def test_retry_jobs_ends_only_the_backoff_of_matching_jobs(conn, connect):
    admin, acme = connect(role="mdm_admin"), make_tenant(conn, "acme")
    fail_jobs(conn, 2, acme)
    fail_jobs(conn, 1)
    enqueue(conn, tenant_id=acme, available_at="2100-01-01Z")
    assert [row["outcome"] for row in call(admin, "retry_jobs", filter={"tenant": "acme"})] == ["would_retry"] * 2
    assert claim(conn) == []
    assert [row["outcome"] for row in call(admin, "retry_jobs", filter={"tenant": "acme"}, dry_run=False)] == [
        "due"
    ] * 2
    assert [(job["tenant_id"], job["attempts"]) for job in claim(conn, limit=9)] == [(acme, 2)] * 2


@pytest.mark.parametrize("statement", ["select pg_current_xact_id()", "select 1"], ids=["writer", "snapshot"])
def test_forgotten_transaction_is_named_without_pg_read_all_stats(conn, connect, monitor, statement):
    def finish_a_job_long_ago():
        job = make_job(conn, "done")
        conn.execute("update mdm.aa_job set completed_at = now() - interval '11 minutes' where id = %s", (job["id"],))

    finish_a_job_long_ago()
    conn.execute("update mdm.aa_job set completed_at = completed_at - interval '1 minute'")
    idle = connect(autocommit=False, application_name="checkout")
    if statement == "select 1":
        idle.execute("set transaction isolation level repeatable read")
    idle.execute(statement)
    assert warnings(monitor) == {}
    finish_a_job_long_ago()
    warning = warnings(monitor)["(server)", "oldest snapshot"]
    assert warning.startswith(f"pid {idle.info.backend_pid}, over 00:11:")
    assert "checkout" in warning
    bind(conn, MONITOR, make_tenant(conn))
    assert "checkout" not in str(rows(monitor, "select * from mdm.v_job_health"))


def test_bound_login_sees_a_shared_runner_alive_and_nothing_of_other_tenants(conn, monitor):
    acme, other = make_tenant(conn, "acme"), make_tenant(conn, "other")
    announce(conn, "shared", tenant_ids=[acme, other], free=3)
    announce(conn, "foreign", tenant_ids=[other])
    announce(conn, "gone", tenant_ids=[other])
    for tenant, worker_id in ((acme, "shared"), (other, "gone")):
        enqueue(conn, tenant_id=tenant)
        claim_one(conn, worker_id=worker_id)
    wait_two_minutes(conn)
    vanish(conn, "gone")
    waiting = enqueue(conn, tenant_id=acme)
    call(conn, "pause_kind", job_kind="reindex", reason="other floods it")
    bind(conn, MONITOR, acme)
    [runner] = call(monitor, "job_runners")
    assert (runner["runner_id"], runner["tenants"], runner["free"]) == ("shared", ["acme"], None)
    assert runner["seen_at"] is not None
    assert gauges(monitor) == []
    for source in ("v_job_kind", "job_overview()", "job_backlog()", f"explain_job({waiting})"):
        assert "floods" not in str(rows(monitor, f"select s::text from mdm.{source} s"))
        assert "floods" in str(rows(conn, f"select s::text from mdm.{source} s"))


def test_context_and_result_are_redacted_for_monitors(conn, monitor):
    make_kind(conn, "login", redact=["password"])
    job_id = enqueue(conn, "login", context={"password": "secret"})
    job = claim_one(conn, "login")
    assert call(monitor, "show_job", job_id=job_id)[0]["result"] is None
    call(conn, "save_step", job_id=job_id, lease_no=job["lease_no"], name="result", value={"password": "secret"})
    fail(conn, job, retryable=False)
    [shown] = call(monitor, "show_job", job_id=job_id)
    hidden = {"password": "[redacted]"}
    assert shown["context"] == shown["result"] == value(monitor, "select context from mdm.v_job_dlq") == hidden
    assert value(monitor, "select sum(value) from mdm.job_metrics() where metric = 'mdm_jobs_recently_dead'") == 1


def test_kind_adds_its_own_warnings(conn, monitor, request):
    def define(body):
        conn.execute(
            f"""create or replace function mdm._cleanup_jobs_warnings()
            returns table (name text, tenant_id uuid, amount bigint, value text, warning text)
            language sql as $$ select 'full_disk', '{tenant}'::uuid, {body}::bigint, '3 disks', 'Buy more.' $$"""
        )

    tenant = make_tenant(conn)
    define("(1 / 0)")
    request.addfinalizer(lambda: conn.execute("drop function mdm._cleanup_jobs_warnings"))
    conn.execute(f"alter function mdm._cleanup_jobs_warnings owner to {value(conn, 'select mdm._owner()')}")
    assert "division by zero" in warnings(monitor)["cleanup_jobs", "broken check"]
    define("3")
    assert warnings(monitor) == {("cleanup_jobs", "full disk"): "3 disks: Buy more."}
    assert gauges(monitor) == [("full_disk", tenant, "cleanup_jobs", 3)]
    bind(conn, MONITOR, make_tenant(conn))
    assert warnings(monitor) == {}


def test_runner_that_died_with_the_server_is_named(conn, monitor):
    announce(conn, "gone")
    enqueue(conn)
    enqueue(conn)
    claim_one(conn, worker_id="gone")
    wait_two_minutes(conn)
    conn.execute("delete from mdm.aa_job_runner")  # as a crash does to an unlogged table
    assert sorted(gauge[0] for gauge in gauges(monitor)) == ["no_runner", "vanished_runner"]
    announce(conn, "new")
    assert [row["runner_id"] for row in call(monitor, "vanished_runners")] == ["gone"]
    call(conn, "recover_runner", worker_id="gone")
    assert warnings(monitor) == {}
    assert rows(conn, "select runner_id from mdm.aa_job_known_runner") == [{"runner_id": "new"}]


def test_short_gap_between_runners_is_no_warning(conn, monitor):
    enqueue(conn)
    assert warnings(monitor) == {}


def test_kind_that_crashes_its_process_is_named_at_the_second_crash(conn, monitor):
    announce(conn)
    job_ids = [enqueue(conn), enqueue(conn)]
    for expected in ([], [("crashing", None, "reindex", 2)]):
        claim_one(conn, worker_id="child")
        call(conn, "recover_crash", worker_id="child")
        assert gauges(monitor) == expected
    assert f"by job {job_ids[1]}" in warnings(monitor)["reindex", "crashing"]
    assert call(conn, "get_job", job_id=job_ids[0])[0]["errors"][0].keys() == {"attempt", "at", "error"}
    call(conn, "pause_kind", job_kind="reindex")
    assert gauges(monitor) == []


def test_lost_machine_and_bystanders_are_no_crashing_kind(conn, monitor):
    announce(conn)
    for _ in range(4):
        enqueue(conn)
    claim(conn, worker_id="shared", limit=2)
    for worker_id in ("a", "b"):
        claim_one(conn, worker_id=worker_id)
    call(conn, "recover_crash", worker_id="shared")
    for worker_id in ("a", "b"):
        call(conn, "recover_runner", worker_id=worker_id)
    assert gauges(monitor) == []
