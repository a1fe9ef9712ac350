"""Recovery before the stale_ttl, from a runner that is silent and whose sessions have ended."""

from datetime import timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import (
    age,
    call,
    claim_one,
    enqueue,
    job,
    make_kind,
    make_tenant,
    recover,
    refused,
    value,
    violations,
)
from factories.limits import share_limit
from factories.runners import announce, disconnect, let_time_pass, register, report

pytestmark = pytest.mark.new_sessions

KIND = "lost"
TASK = dict.fromkeys(["task", "id", "queue", "message"], "")


@pytest.fixture
def runner(conn, connect):
    """The session of the runner "victim". The test's own session is the runner "witness"."""
    make_kind(conn, KIND)
    register(conn, "witness")
    return register(connect(role="mdm_worker"), "victim")


def running(conn, kind=KIND, **parameters):
    enqueue(conn, kind, **parameters)
    return claim_one(conn, kind, worker_id="victim")["id"]


def recover_after(conn, seconds, **parameters):
    let_time_pass(conn, seconds, reporting="witness")
    return recover(conn, **parameters)


def sensitive_jobs(conn):
    """A running job for each reason not to overlap or repeat."""
    tenant = make_tenant(conn)
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"max_running": 1})
    share_limit(conn, "whole", make_kind(conn, "member"), max_running=1)
    share_limit(conn, "each", make_kind(conn, "tenant_member"), max_running_per_tenant=1)
    return [
        running(conn, lock_key="one"),
        running(conn, make_kind(conn, "wide", max_running_per_lock_key=3), lock_key="three"),
        running(conn, max_attempts=1),
        running(conn, tenant_id=tenant),
        running(conn, make_kind(conn, "single", max_running=1)),
        running(conn, make_kind(conn, "per_tenant", max_running_per_tenant=1), tenant_id=tenant),
        running(conn, "member"),
        running(conn, "tenant_member", tenant_id=tenant),
        running(conn, make_kind(conn, "task", redact=["message"]), payload=TASK),
    ]


def test_job_of_a_gone_runner_is_recovered_after_a_minute(conn, runner):
    job_id = running(conn)
    disconnect(conn, runner)
    assert recover_after(conn, 46) == {}
    assert recover_after(conn, 15) == {job_id: "pending"}
    assert job(conn, job_id)["attempts"] == 1
    assert violations(conn) == {}


def test_disconnected_runner_is_shown_alike_everywhere_and_has_time_to_reconnect(conn, connect, runner):
    def alive():
        """Return what each list, warning and explanation says about the victim."""
        metric = "select value from mdm.job_metrics() where metric = 'mdm_jobs_live_runners' and job_kind = %s"
        warnings = {row["name"] for row in call(monitor, "job_warnings")}
        return {
            any(row["runner_id"] == "victim" and row["seen_at"] for row in call(monitor, "job_runners")),
            value(monitor, metric, KIND) == 1,
            value(monitor, "select value from mdm.v_job_checks where item = 'live'") == "2",
            value(monitor, "select mdm.count_runners(%s)", KIND) == 1,
            not call(monitor, "vanished_runners"),
            "stalled_runner" in warnings,
            "vanished_runner" not in warnings,
            "no_runner" not in warnings,
            "has vanished" not in call(monitor, "explain_job", job_id=held)[0]["detail"],
            "no live runner" not in [row["reason"] for row in call(monitor, "explain_job", job_id=due)],
        }

    monitor, held, due = connect(role="mdm_monitor"), running(conn), enqueue(conn, KIND, available_at="2020-01-01Z")
    conn.execute("update mdm.aa_job set created_at = available_at where id = %s", [due])
    call(conn, "announce_runner", runner_id="victim", kinds=[KIND])
    call(conn, "announce_runner", runner_id="witness", kinds=[make_kind(conn, "other")])
    call(conn, "report_stall", runner_id="victim", stalled=True)
    let_time_pass(conn, 70, reporting="witness")
    assert alive() == {True}, "it is slow, but connected"
    call(runner, "announce_runner", runner_id="victim", kinds=[KIND])
    disconnect(conn, runner)
    let_time_pass(conn, 45, reporting="witness")
    assert alive() == {True}, "it may be reconnecting, after TCP's timeout and a failed attempt"
    let_time_pass(conn, 16, reporting="witness")
    assert alive() == {False}
    returned = register(connect(role="mdm_worker"), "victim")
    call(returned, "announce_runner", runner_id="victim", kinds=[KIND])
    assert alive() == {True}


def test_job_without_an_attempt_left_is_not_promised_to_return(conn, runner):
    job_id = running(conn, max_attempts=1)
    disconnect(conn, runner)
    let_time_pass(conn, 61, reporting="witness")
    fate = "will move to the dead letter queue, with no attempt left, within about"
    assert fate in call(conn, "explain_job", job_id=job_id)[0]["detail"]
    assert fate in value(conn, "select value from mdm.job_warnings() where name = 'vanished_runner'")
    assert recover_after(conn, 900) == {job_id: "dlq"}


def test_long_job_of_a_live_runner_keeps_its_stale_ttl_while_another_runner_is_gone(conn, runner):
    enqueue(conn, KIND)
    long_job = claim_one(conn, KIND, worker_id="witness")
    age(conn, long_job["id"])
    call(conn, "extend_jobs", job_ids=[long_job["id"]], lease_nos=[long_job["lease_no"]])
    lost = running(conn)
    disconnect(conn, runner)
    assert recover_after(conn, 800) == {lost: "pending"}
    assert recover_after(conn, 101) == {long_job["id"]: "pending"}


def test_only_jobs_that_may_overlap_and_repeat_are_recovered_early(conn, runner, tenant):
    sensitive = sensitive_jobs(conn)
    limited = make_kind(conn, "limited", max_running=2, max_running_per_tenant=2)
    others = [running(conn), running(conn, limited, tenant_id=tenant)]
    disconnect(conn, runner)
    assert recover_after(conn, 800, limit=2) == dict.fromkeys(others, "pending")
    assert recover(conn) == {}
    assert recover_after(conn, 101) == dict.fromkeys(sensitive, "pending")
    assert {job(conn, each)["attempts"] for each in sensitive + others} == {0}


def test_all_jobs_of_a_stopping_runner_are_released_after_its_grace(conn, runner):
    held = sensitive_jobs(conn)
    report(runner, "victim", grace_seconds=120)
    disconnect(conn, runner)
    assert recover_after(conn, 121) == {}
    assert recover_after(conn, 15) == dict.fromkeys(held, "pending")
    assert {(job(conn, each)["attempts"], job(conn, each)["recoveries"]) for each in held} == {(0, 0)}
    assert claim_one(conn, KIND)["id"] == held[0]
    assert violations(conn) == {}


@pytest.mark.parametrize("grace_seconds", [120, 86400])
def test_stop_costs_no_attempt_however_long_the_grace(conn, runner, grace_seconds):
    plain = running(conn)
    sensitive = sensitive_jobs(conn)
    report(runner, "victim", grace_seconds=grace_seconds)
    disconnect(conn, runner)
    assert recover_after(conn, 61) == {plain: "pending"}
    assert recover_after(conn, 840) == dict.fromkeys(sensitive, "pending")
    assert {(job(conn, each)["attempts"], job(conn, each)["recoveries"]) for each in [plain, *sensitive]} == {(0, 0)}


def test_stop_costs_no_attempt_if_the_stale_ttl_comes_first(conn, runner):
    job_id = running(conn, make_kind(conn, "hasty", stale_ttl="30 seconds"), max_attempts=1)
    report(runner, "victim", grace_seconds=120)
    disconnect(conn, runner)
    assert recover_after(conn, 31) == {job_id: "pending"}


def restart_server(conn):
    conn.execute("update mdm.aa_job_known_runner set server_started_at = server_started_at - interval '1 day'")


def test_after_a_restart_and_the_grace_only_jobs_that_must_not_overlap_wait(conn, runner):
    jobs = [running(conn), *sensitive_jobs(conn)]
    plain, last_attempt, task = (jobs[each] for each in (0, 3, -1))
    report(runner, "victim", grace_seconds=120)
    restart_server(conn)
    assert recover_after(conn, 121) == {}
    assert recover_after(conn, 15) == dict.fromkeys([plain, last_attempt, task], "pending")
    assert len(recover_after(conn, 765)) == len(jobs) - 3
    assert {(job(conn, each)["attempts"], job(conn, each)["recoveries"]) for each in jobs} == {(0, 0)}


def test_stopping_runner_that_is_back_after_a_restart_keeps_its_jobs(conn, runner):
    running(conn)
    report(runner, "victim", grace_seconds=0)
    restart_server(conn)
    report(runner, "victim", grace_seconds=0)
    assert recover_after(conn, 800) == {}


def test_one_recovery_releases_after_a_stop_and_charges_after_a_crash(conn, runner):
    stopped = running(conn, max_attempts=1)
    crashed = enqueue(conn, KIND, max_attempts=1)
    age(conn, claim_one(conn, KIND)["id"])
    report(runner, "victim", grace_seconds=30)
    disconnect(conn, runner)
    assert recover_after(conn, 61) == {stopped: "pending", crashed: "dlq"}


@pytest.mark.parametrize("options", [{}, {"grace_seconds": 0}])
def test_kind_opts_out_with_a_longer_stale_ttl(conn, runner, options):
    running(conn, make_kind(conn, "patient", stale_ttl="16 minutes"))
    report(runner, "victim", **options)
    disconnect(conn, runner)
    assert recover_after(conn, 800) == {}


@pytest.mark.parametrize("stale_ttl", ["15 minutes", "4 hours"])
def test_idempotent_jobs_return_early_except_last_attempts_and_celery_tasks(conn, runner, stale_ttl):
    jobs = [running(conn), *sensitive_jobs(conn)]
    last_attempt, task = jobs[3], jobs[-1]
    for each in jobs:
        make_kind(conn, job(conn, each)["job_kind"], idempotent=True, stale_ttl=stale_ttl)
    assert recover_after(conn, 100) == {}  # the runner is only silent
    disconnect(conn, runner)
    assert recover(conn) == {each: "pending" for each in jobs if each not in (last_attempt, task)}
    assert recover_after(conn, 700) == {}
    assert claim_one(conn, "single")["id"] == jobs[5]
    assert violations(conn) == {}


def test_idempotent_job_of_a_stopping_runner_frees_its_lock_key_after_a_restart(conn, runner):
    job_id = running(conn, make_kind(conn, KIND, idempotent=True, stale_ttl="1 hour"), lock_key="key")
    report(runner, "victim", grace_seconds=120)
    restart_server(conn)
    assert recover_after(conn, 121) == {}
    assert recover_after(conn, 15) == {job_id: "pending"}


@pytest.mark.parametrize(
    ("settings", "parameters", "options", "seconds"),
    [
        ({}, {}, {}, 60),
        ({}, {"lock_key": "key"}, {}, 900),
        ({}, {"lock_key": "key"}, {"grace_seconds": 300}, 315),
        ({"stale_ttl": "30 seconds"}, {}, {}, 30),
        ({"stale_ttl": "1 hour"}, {}, {}, 3600),
        ({"stale_ttl": "1 hour", "idempotent": True}, {"lock_key": "key"}, {}, 60),
        ({"stale_ttl": "1 hour", "idempotent": True}, {"max_attempts": 1}, {}, 3600),
    ],
)
def test_explain_foresees_when_a_job_is_recovered(conn, runner, settings, parameters, options, seconds):
    let_time_pass(conn, 50, reporting="%")
    job_id = running(conn, make_kind(conn, KIND, **settings), **parameters)
    report(runner, "victim", **options)
    disconnect(conn, runner)
    [reason] = call(conn, "explain_job", job_id=job_id)
    is_last = parameters.get("max_attempts") == 1
    fate = "will move to the dead letter queue, with no attempt left," if is_last else "returns"
    assert f"that runner is disconnected, and the job {fate} within about" in reason["detail"]
    wait = reason["until"] - job(conn, job_id)["claimed_at"]
    assert timedelta(seconds=seconds) <= wait < timedelta(seconds=seconds + 15)
    assert recover_after(conn, seconds - 15) == {}
    assert list(recover_after(conn, 16)) == [job_id]


def test_explain_and_the_warning_say_how_soon_jobs_return(conn, connect, runner):
    monitor = connect(role="mdm_monitor")
    holder = running(conn, make_kind(conn, KIND, stale_ttl="1 hour"), lock_key="key")
    waiting = enqueue(conn, KIND, lock_key="key")
    call(conn, "announce_runner", runner_id="witness", kinds=[])
    disconnect(conn, runner)
    let_time_pass(conn, 120)
    conn.execute("update mdm.aa_job_runner set expires_at = seen_at + interval '90 seconds'")

    def waits():
        texts = [call(monitor, "explain_job", job_id=each)[0]["detail"] for each in (holder, waiting)]
        texts.append(value(monitor, "select value from mdm.job_warnings() where name = 'vanished_runner'"))
        return {text.partition("within about ")[2].partition(";")[0] for text in texts}

    assert waits() <= {"59 min", "58 min"}
    make_kind(conn, KIND, idempotent=True)
    assert waits() == {"60 s once another runner is up"}
    register(conn, "witness")
    let_time_pass(conn, 46, reporting="witness")
    assert waits() == {"60 s"}


def test_one_session_keeps_the_jobs_even_after_the_grace(conn, connect, runner):
    job_id = running(conn)
    other = connect(role="mdm_worker")
    report(runner, "victim", other, grace_seconds=0)
    disconnect(conn, runner)
    assert recover_after(conn, 100) == {}
    disconnect(conn, other)
    assert recover(conn) == {job_id: "pending"}


def test_job_with_a_recent_heartbeat_stays(conn, runner):
    job_id = running(conn)
    disconnect(conn, runner)
    let_time_pass(conn, 100, reporting="witness")
    call(conn, "extend_jobs", job_ids=[job_id], lease_nos=[job(conn, job_id)["lease_no"]])
    assert recover(conn) == {}


def test_runner_that_has_reconnected_keeps_its_jobs(conn, connect, runner):
    running(conn)
    disconnect(conn, runner)
    let_time_pass(conn, 100, reporting="witness")
    report(connect(), "victim")
    assert recover_after(conn, 100) == {}


def test_replacement_of_the_only_runner_recovers_after_45_seconds(conn, runner):
    job_id = running(conn)
    call(conn, "announce_runner", runner_id="witness", kinds=[])
    disconnect(conn, runner)
    assert recover_after(conn, 200) == {}
    register(conn, "witness")
    assert recover_after(conn, 30) == {}
    assert recover_after(conn, 16) == {job_id: "pending"}


def test_witness_that_was_silent_too_starts_its_45_seconds_again(conn, runner):
    job_id = running(conn)
    let_time_pass(conn, 100, reporting="%")
    disconnect(conn, runner)
    let_time_pass(conn, 70)
    assert recover(conn) == {}
    report(conn, "witness")
    assert recover_after(conn, 30) == {}
    assert recover_after(conn, 16) == {job_id: "pending"}


@pytest.mark.parametrize("is_shared", [True, False])
def test_outage_protects_a_late_runner_only_if_all_shared_it(conn, connect, runner, is_shared):
    job_id = running(conn)
    other = register(connect(), "witness 2")
    let_time_pass(conn, 100, reporting="witness%")
    disconnect(conn, runner)
    disconnect(conn, other)
    if is_shared:
        call(conn, "announce_runner", runner_id="witness", kinds=[])
        assert recover(conn) == {}  # the other has not noticed yet
        register(conn, "witness 3")
    report(connect(), "witness 2")
    let_time_pass(conn, 600, reporting="witness%")
    assert recover(conn) == ({} if is_shared else {job_id: "pending"})


@pytest.mark.parametrize("cause", ["old runner", "invented process IDs", "idle_session_timeout"])
def test_sessions_that_prove_nothing_leave_the_stale_ttl(conn, runner, cause):
    running(conn)
    if cause == "old runner":
        call(runner, "announce_runner", runner_id="victim", kinds=[])
        announce(runner, "victim")
    elif cause == "invented process IDs":
        call(runner, "report_sessions", runner_id="victim", backend_pids=[-7])
    else:
        runner.execute("set idle_session_timeout = '5min'")
        report(runner, "victim")
    disconnect(conn, runner)
    assert recover_after(conn, 800) == {}


def test_recovery_works_where_sessions_are_hidden(conn, runner):
    job_id = running(conn)
    disconnect(conn, runner)
    with conn.transaction(force_rollback=True):
        conn.execute("revoke execute on function pg_stat_get_activity(int) from public")
        assert recover_after(conn, 800) == {}
        assert recover_after(conn, 101) == {job_id: "pending"}


def test_bound_login_recovers_only_its_tenants_and_reports_for_no_other_runner(conn, connect, runner, tenant):
    ours = running(conn, tenant_id=tenant)
    running(conn, tenant_id=make_tenant(conn))
    disconnect(conn, runner)
    bind(conn, "test_mdm_worker", tenant)
    bound = connect(role="mdm_worker")
    assert not report(bound, "victim")
    let_time_pass(conn, 61, reporting="witness")
    assert recover(bound) == {ours: "pending"}


def test_repeated_report_writes_nothing(conn):
    assert not report(conn, "new")
    register(conn, "new")
    with conn.transaction():
        assert report(conn, "new")
        assert value(conn, "select pg_current_xact_id_if_assigned()") is None


def test_report_refuses_invalid_arguments(conn):
    options = [{"options": Jsonb(each)} for each in (1, [], {"grace": 1}, {"grace_seconds": "1"})]
    for wrong in [{"runner_id": None}, {"backend_pids": None}, *options]:
        with refused("MJ005"):
            call(conn, "report_sessions", **{"runner_id": "any", "backend_pids": [1], **wrong})


@pytest.mark.parametrize("limit", ["max_running_per_lock_key", "max_running", "max_running_per_tenant"])
def test_explain_names_the_silent_runner_among_the_holders(conn, tenant, limit):
    make_kind(conn, KIND, **{limit: 2})
    key = "key" if limit == "max_running_per_lock_key" else None
    _, silent, waiting = (enqueue(conn, KIND, tenant_id=tenant, lock_key=key) for _ in range(3))
    for name in ("witness", "victim"):
        announce(conn, name)
        claim_one(conn, KIND, worker_id=name)
    let_time_pass(conn, 100, reporting="%")
    assert "silent" not in call(conn, "explain_job", job_id=waiting)[0]["detail"]
    let_time_pass(conn, 100, reporting="witness")
    detail = call(conn, "explain_job", job_id=waiting)[0]["detail"]
    assert f"; the runner of job {silent} has been silent for " in detail
    assert detail.endswith('if it is dead, run "jobrunner recover victim"')
