"""A job that waits longer than warn_after raises a warning that names its blocker, whatever the cause."""

import random
import re
from datetime import timedelta
from json import dumps

import pytest

from factories import waits
from factories.dashboard import bind
from factories.jobs import (
    call,
    claim,
    claim_one,
    cool_down,
    cool_down_key,
    enqueue,
    fail,
    finish,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
)
from factories.limits import pass_time, share_limit

KIND, OTHER = "export", "other"
# Reasons of explain_job for a job that is not waiting, or that has nothing in its way but the queue.
NOT_OBSTACLES = {
    "superseded",
    "expires",
    "expired",
    "running",
    "finished",
    "stopped",
    "dead",
    "behind others",
    "next in line",
}


@pytest.fixture
def monitor(connect):
    return connect(role="mdm_monitor")


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, KIND, base_delay="1 hour")
    make_kind(conn, OTHER, base_delay="1 hour")
    announce(conn)


def announce(conn, free=4, kinds=(KIND, OTHER)):
    call(conn, "announce_runner", runner_id="w1", kinds=list(kinds), free=free)


def wait(conn, minutes=16):
    by = {"by": timedelta(minutes=minutes)}
    conn.execute(
        """update mdm.aa_job
           set created_at = created_at - %(by)s, due_at = due_at - %(by)s, completed_at = completed_at - %(by)s,
             claimed_at = claimed_at - %(by)s, heartbeat_at = case when status = 'running' then now() end,
             available_at = case when available_at < '9999-01-01Z' then available_at - %(by)s else available_at end""",
        by,
    )
    conn.execute("update mdm.aa_job_step set saved_at = saved_at - %(by)s", by)


def incidents(conn):
    return call(conn, "job_incidents")


def start(conn, kind=KIND, **options):
    enqueue(conn, kind, **options)
    return claim_one(conn, kind)


# Each way sets up an obstacle, and returns the options of the jobs that it will block, and what the warning must say.


def hung_key_holder(conn, tenant):
    holder = start(conn, OTHER, lock_key="k", tenant_id=tenant)
    return {"lock_key": "k"}, f"job {holder['id']} (other) has held the lock key k for 16 min"


def cancelled_key_holder(conn, tenant):
    conn.execute("select mdm.sync_holds('w1', '{}')")
    holder = start(conn, lock_key="k", tenant_id=tenant)
    call(conn, "stop_job", job_id=holder["id"])
    return {"lock_key": "k"}, f"job {holder['id']} was cancelled, but its handler still holds the lock key k"


def hung_sharer_of_a_key(conn, tenant):
    """The key has free slots, but the job that is next must run alone."""
    make_kind(conn, KIND, max_running_per_lock_key=3)
    holder = start(conn, lock_key="k", tenant_id=tenant)
    enqueue(conn, OTHER, lock_key="k", tenant_id=tenant, priority=0)
    return {"lock_key": "k"}, f"job {holder['id']} (export) has held the lock key k for 16 min"


def hung_predecessor(conn, tenant):
    request = {"idempotency_key": "k", "on_conflict": "update"}
    older = start(conn, tenant_id=tenant, **request)
    return request, f"job {older['id']} (export) has held up a newer job with its key for 16 min"


def hung_tenant_slot(conn, tenant):
    make_kind(conn, KIND, max_running_per_tenant=1)
    return {}, f"job {start(conn, tenant_id=tenant)['id']} (export) has held a slot of tenant acme"


def hung_kind_slot(conn, tenant):
    make_kind(conn, KIND, max_running=1)
    return {}, f"job {start(conn, tenant_id=tenant)['id']} (export) has held a slot"


def hung_workers(conn, tenant):
    job = start(conn, OTHER, tenant_id=tenant)
    announce(conn, free=0)
    return {}, f"all workers are busy, and job {job['id']} (other)"


def isolating_runner(conn, tenant):
    suspect = start(conn, OTHER, tenant_id=tenant)
    # Still a recent claim after `wait`.
    conn.execute("update mdm.aa_job set run_alone = true, claimed_at = now() + '1 hour' where id = %s", [suspect["id"]])
    return {}, 'run "jobrunner pause other"'


def limit_of_zero(conn, tenant):
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"max_running": 0})
    return {}, "the limit of tenant acme is 0"


def rate_of_zero(conn, tenant):
    make_kind(conn, KIND, max_rate_per_tenant="5/s")
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"rps": 0})
    return {}, "the rate of tenant acme is 0"


def hung_shared_slot(conn, tenant):
    share_limit(conn, "api", KIND, OTHER, max_running=1)
    return {}, f"job {start(conn, OTHER, tenant_id=tenant)['id']} (other) has held a slot in the shared limit api"


def hung_shared_tenant_slot(conn, tenant):
    share_limit(conn, "api", KIND, OTHER, max_running_per_tenant=1)
    holder = start(conn, OTHER, tenant_id=tenant)
    return {}, f"job {holder['id']} (other) has held a slot of tenant acme in the shared limit api"


def shared_limit_of_zero(conn, tenant, setting="max_running", word="limit"):
    share_limit(conn, "api", KIND, OTHER)
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind="api", settings={setting: 0})
    return {}, f'{word} of tenant acme in the shared limit api is 0. Raise it with "jobrunner limit api --tenant '


def shared_rate_of_zero(conn, tenant):
    return shared_limit_of_zero(conn, tenant, "rps", "rate")


def long_cool_down(conn, tenant):
    share_limit(conn, "api", KIND, OTHER)
    cool_down(conn, start(conn, OTHER, tenant_id=tenant), delay="1 day", reason="daily quota", per_tenant=True)
    return {}, "the shared limit api has been cooling down over the last 3 h for tenant acme: daily quota"


def strict_head(conn, tenant, **options):
    make_kind(conn, OTHER, strict_order=True)
    return enqueue(conn, OTHER, lock_key="k", tenant_id=tenant, **options)


def retrying_head(conn, tenant):
    head = strict_head(conn, tenant)
    fail(conn, claim_one(conn, OTHER), "ValueError: no account")
    return {"lock_key": "k"}, f"job {head} must finish first, and is waiting to retry after attempt 1 of 10: ValueError"


def delayed_head(conn, tenant):
    head = strict_head(conn, tenant, available_at="2100-01-01Z")
    return {"lock_key": "k"}, f"job {head} must finish first, and is scheduled for later"


def dead_head(conn, tenant):
    head = strict_head(conn, tenant)
    fail(conn, claim_one(conn, OTHER), retryable=False)
    return {"lock_key": "k"}, f"job {head} blocks k"


def paused_head(conn, tenant):
    head = strict_head(conn, tenant)
    call(conn, "pause_kind", job_kind=OTHER)
    return {"lock_key": "k"}, f"job {head} must finish first, but the kind other is paused"


def head_behind_a_hung_slot(conn, tenant):
    make_kind(conn, OTHER, max_running=1)
    hung = start(conn, OTHER, tenant_id=tenant)
    head = strict_head(conn, tenant)
    return {"lock_key": "k"}, f"job {head} must finish first, but job {hung['id']} (other) has held a slot"


def head_behind_its_batch(conn, tenant):
    make_kind(conn, OTHER, strict_order=True)
    member = {"job_kind": OTHER, "tenant_id": str(tenant)}
    conn.execute(
        "select mdm.enqueue_batch(%s::jsonb, %s::jsonb)", (f"[{dumps(member)}]", dumps(member | {"lock_key": "k"}))
    )
    finish(conn, claim_one(conn, OTHER))
    return {"lock_key": "k"}, "the batch is complete"


def waiting_head(conn, tenant, *items):
    head = strict_head(conn, tenant)
    waits.wait(conn, claim_one(conn, OTHER), *items)
    return head


def head_behind_a_hung_child(conn, tenant):
    head = waiting_head(conn, tenant, {"job_kind": OTHER}, {"signal": "go"})
    child = claim_one(conn, OTHER)
    return {"lock_key": "k"}, f"job {child['id']} (other) has held up the workflow of job {head} for 16 min"


def head_behind_a_paused_grandchild(conn, tenant):
    waiting_head(conn, tenant, {"job_kind": OTHER})
    waits.wait(conn, claim_one(conn, OTHER), {"job_kind": OTHER})
    call(conn, "pause_kind", job_kind=OTHER)
    return {"lock_key": "k"}, "must finish first, but the kind other is paused"


def head_behind_a_signal(conn, tenant):
    head = waiting_head(conn, tenant, {"signal": "go"})
    return {"lock_key": "k"}, f"job {head} must finish first, and its wait 'first' needs the signal 'go'"


def head_whose_wait_has_ended(conn, tenant):
    head = waiting_head(conn, tenant, {"signal": "go"})
    conn.execute("update mdm.aa_job_wait set deadline = now()")
    return {"lock_key": "k"}, f"job {head} must finish first, but wait 'first' has ended"


def sleeping_head(conn, tenant):
    head = waiting_head(conn, tenant, {"sleep": "1 day"})
    return {"lock_key": "k"}, f"job {head} must finish first, and the sleep 'first' ends at"


def no_runner(conn, tenant):
    announce(conn, kinds=[OTHER])
    return {}, "no runner serves this kind"


def no_connections(conn, tenant):
    announce(conn, free=0)
    call(conn, "report_connections", runner_id="w1", refused=True)
    conn.execute("update mdm.aa_job_known_runner set refused_since = now() - interval '1 minute'")
    return {}, "cannot get connections"


def copied_database(conn, tenant):
    conn.execute("insert into mdm.aa_job_served_name (database_name) values ('production')")
    return {}, "is a copy of production"


def locked_rows(conn, tenant):
    return {}, "the open transaction of pid"


def locked_table(conn, tenant):
    return {}, "has locked the table mdm.aa_job"


def read_only_database(conn, tenant):
    return {}, "the database is read-only"


WAYS = {
    hung_key_holder: "lock key taken",
    cancelled_key_holder: "lock key taken",
    hung_sharer_of_a_key: "lock key taken",
    hung_predecessor: "waits for an older job",
    hung_tenant_slot: "limit reached",
    hung_kind_slot: "limit reached",
    hung_workers: "workers busy",
    isolating_runner: "isolation",
    limit_of_zero: "limit reached",
    rate_of_zero: "rate limited",
    hung_shared_slot: "limit reached",
    hung_shared_tenant_slot: "limit reached",
    shared_limit_of_zero: "limit reached",
    shared_rate_of_zero: "rate limited",
    long_cool_down: "cooling down",
    retrying_head: "not due",
    delayed_head: "not due",
    dead_head: "lock key blocked",
    paused_head: "kind paused",
    head_behind_a_hung_slot: "lock key blocked",
    head_behind_its_batch: "waits for its batch",
    head_behind_a_hung_child: "waits for jobs",
    head_behind_a_paused_grandchild: "waits for jobs",
    head_behind_a_signal: "waits for a signal",
    sleeping_head: "sleeping",
    no_runner: "no live runner",
    no_connections: "no connections",
    copied_database: "copied database",
    locked_rows: "row locked",
    locked_table: "table locked",
    read_only_database: "read only",
    head_whose_wait_has_ended: "wait ended",
}
WITHOUT_A_CLAIM = (
    isolating_runner,
    hung_workers,
    no_runner,
    no_connections,
    copied_database,
    locked_rows,
    locked_table,
    read_only_database,
)


@pytest.mark.quick(every=3)
@pytest.mark.parametrize("seed", range(2 * len(WAYS)))
def test_job_that_is_blocked_in_any_way_gets_a_warning_that_names_the_blocker(conn, connect, monitor, seed, request):
    chance = random.Random(seed)
    way, tenant = list(WAYS)[seed % len(WAYS)], make_tenant(conn, "acme")
    make_kind(conn, KIND, fair=chance.random() < 0.5)
    options, expected = way(conn, tenant)
    for _ in range(chance.randint(1, 9)):
        enqueue(conn, KIND, tenant_id=tenant, priority=chance.choice([1, 100]), **options)
    if way not in WITHOUT_A_CLAIM and chance.random() < 0.8:
        assert claim(conn, KIND, limit=chance.randint(1, 9)) == []
    wait(conn, 14)
    assert "long_wait" not in [each["name"] for each in incidents(monitor)]
    wait(conn, 2)
    if way is long_cool_down:
        pass_time(conn, 3 * 3600)
    if way is locked_rows:
        connect(autocommit=False).execute("select from mdm.aa_job for update")
    if way is locked_table:
        connect(autocommit=False).execute("lock table mdm.aa_job in share mode")
    if way is read_only_database:
        alter = f"alter database {conn.info.dbname}"
        request.addfinalizer(lambda: conn.execute(f"{alter} reset default_transaction_read_only"))
        conn.execute(f"{alter} set default_transaction_read_only = on")
    if way is not hung_workers and chance.random() < 0.5:
        bind(conn, "test_mdm_monitor", tenant)
    health = rows(monitor, "select * from mdm.v_job_health where warning is not null")
    assert expected in " ".join(f"{row['value']} {row['warning']}" for row in health)
    assert "unknown" not in [each["cause"] for each in incidents(monitor)]
    assert value(monitor, "select sum(value) from mdm.job_metrics() where metric ~ '_warning_'") > 0


def test_read_only_monitor_does_not_blame_the_database(conn, monitor):
    job_id = enqueue(conn, KIND)
    monitor.execute("set default_transaction_read_only = on")
    assert [row["reason"] for row in call(monitor, "explain_job", job_id=job_id)] == ["next in line"]


def test_every_way_to_wait_is_tried(conn):
    """A new reason needs a way above. So does a new setting of a kind, unless it cannot make a due job wait."""
    comment = value(conn, "select obj_description('mdm.explain_job'::regproc, 'pg_proc')")
    assert set(re.findall('"([^"]+)"', comment)) - NOT_OBSTACLES == set(WAYS.values())
    harmless = """job_kind description priority max_attempts base_delay max_delay jitter stale_ttl handler_timeout
        retention_done retention_dlq retention_failed audit_level tenant_required redact enabled fair step_function
        cleanup_function limited limits_set_at paused_reason warn_after queue bulk_size expires_after on_death
        react_to_cancel key_limit_lowered_at idempotent work_function shown_in_keys"""
    tried = (
        "paused_until max_running max_running_per_tenant tenant_max_running max_rate max_rate_per_tenant strict_order"
        " max_running_per_lock_key shared_limit has_cool_downs burst burst_per_tenant max_rate_per_lock_key"
        " burst_per_lock_key"
    )
    columns = value(conn, "select to_jsonb(k) from mdm.aa_job_kind k limit 1").keys()
    assert columns - set(harmless.split()) == set(tried.split())


@pytest.mark.parametrize("seed", range(18))
def test_explain_job_knows_why_a_claim_passes_over_a_due_job(conn, seed):
    """Whatever settings combine, a due job that no claim returns has an obstacle."""
    chance, tenants = random.Random(seed), [make_tenant(conn), make_tenant(conn)]
    choices = {"max_running": 2, "max_running_per_tenant": 1, "max_rate": "1/h", "max_rate_per_tenant": "1/h"}
    choices |= {"max_rate_per_lock_key": "1/h"} if seed >= 12 else {}
    for kind in (KIND, OTHER):
        on_keys = chance.choice([{}, {"strict_order": True}, {"strict_order": True}, {"max_running_per_lock_key": 2}])
        make_kind(conn, kind, **on_keys, **dict(chance.sample(list(choices.items()), 1)))
    if seed % 2:
        share_limit(conn, "api", KIND, OTHER, **dict(chance.sample(list(choices.items()), 2)), burst=2)
    for _ in range(12):
        options = {"tenant_id": chance.choice(tenants), "lock_key": chance.choice([None, "a", "b"])}
        enqueue(conn, chance.choice([KIND, OTHER]), **options)
    while claimed := claim(conn, KIND, OTHER):
        if chance.random() < 0.5:
            fail(conn, claimed[0], retryable=chance.random() < 0.5)
        elif seed >= 12 and chance.random() < 0.3:
            cool_down_key(conn, claimed[0], delay="1 hour")
        elif chance.random() < 0.2:
            cool_down(conn, claimed[0], delay="1 hour", per_tenant=chance.random() < 0.5)
    wait(conn)
    found = incidents(conn)
    assert "unknown" not in [each["cause"] for each in found], found


def test_warn_after_decides_when_and_a_paused_kind_raises_nothing(conn, monitor):
    holder = start(conn, lock_key="k")
    for _ in range(3):
        enqueue(conn, KIND, lock_key="k")
    claim(conn, KIND, limit=9)
    wait(conn, 2)
    make_kind(conn, KIND, warn_after="1m")
    [incident] = incidents(monitor)
    assert (incident["job_id"], incident["amount"], incident["is_critical"]) == (holder["id"], 3, True)
    assert "restart the runner w1" in incident["warning"]
    assert value(monitor, "select item from mdm.v_job_health limit 1") == "oldest due"
    call(conn, "pause_kind", job_kind=KIND)
    assert incidents(monitor) == []
    call(conn, "resume_kind", job_kind=KIND)
    make_kind(conn, KIND, warn_after=None)
    assert incidents(monitor) == []
    with refused("MJ005"):
        make_kind(conn, KIND, warn_after="0s")


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("item", "remedy"), [({"signal": "go"}, "(jobrunner signal --tenant "), ({"sleep": "9 days"}, "wake it early")]
)
def test_signal_or_sleep_is_no_incident_and_no_standstill_for_the_jobs_behind(conn, monitor, item, remedy, is_nested):
    tenant = make_tenant(conn)
    waiter = waiting_head(conn, tenant, {"job_kind": OTHER} if is_nested else item)
    if is_nested:
        child = claim_one(conn, OTHER)
        waits.wait(conn, child, item)
        waiter = child["id"]
    wait(conn, 3 * 24 * 60)
    assert incidents(monitor) == []
    assert rows(monitor, "select * from mdm.v_job_health where warning is not null and subject = %s", OTHER) == []
    enqueue(conn, KIND, lock_key="k", tenant_id=tenant)
    assert claim(conn, KIND) == []
    wait(conn)
    [incident] = incidents(monitor)
    assert (incident["job_id"], incident["is_critical"]) == (waiter, False)
    assert remedy in incident["warning"]


def test_workflow_is_a_standstill_for_the_jobs_behind_only_once_its_child_hangs(conn, monitor):
    head = waiting_head(conn, None, {"job_kind": OTHER})
    enqueue(conn, KIND, lock_key="k")
    assert claim(conn, KIND) == []
    wait(conn)
    child = claim_one(conn, OTHER)
    assert [(each["job_id"], each["is_critical"]) for each in incidents(monitor)] == [(head, False)]
    wait(conn)
    assert [(each["job_id"], each["is_critical"]) for each in incidents(monitor)] == [(child["id"], True)]


@pytest.mark.parametrize("keys", ["ab", "abcdefg"])
def test_workflows_that_wait_for_each_others_keys_are_a_deadlock(conn, monitor, keys):
    make_kind(conn, KIND, strict_order=True)
    parents = [start(conn, lock_key=key) for key in keys]
    for parent, key in zip(parents, keys[1:] + keys[0], strict=True):
        waits.wait(conn, parent, {"job_kind": KIND, "lock_key": key})
    assert claim(conn, KIND, limit=20) == []
    wait(conn)
    [incident] = incidents(monitor)
    newest = parents[-1]["id"]
    assert (incident["cause"], incident["job_id"], incident["is_critical"]) == ("deadlock", newest, True)
    cycle = ", ".join(str(parents[0]["id"] + number) for number in range(2 * len(keys)))
    assert f"deadlock: the jobs {cycle} wait" in incident["warning"]
    assert f"Cancel job {newest}, and replay it" in incident["warning"]
    call(conn, "stop_job", job_id=newest)
    assert claim_one(conn, KIND)["lock_key"] == keys[-1]


def test_explain_job_counts_only_a_part_of_a_large_wait(conn, monitor):
    head = waiting_head(conn, None, *[{"job_kind": OTHER}] * 1100)
    [obstacle] = call(monitor, "explain_job", job_id=head)
    assert obstacle["detail"] == f"wait 'first': at least 1000 of 1100 jobs are unfinished, including job {head + 1100}"


def test_bound_login_is_not_told_of_another_tenants_job(conn, monitor):
    acme, other = make_tenant(conn, "acme"), make_tenant(conn, "other")
    make_kind(conn, KIND, max_running=1)
    start(conn, tenant_id=other)
    enqueue(conn, KIND, tenant_id=acme)
    wait(conn)
    bind(conn, "test_mdm_monitor", acme)
    [incident] = incidents(monitor)
    assert (incident["job_id"], incident["cause"]) == (None, "limit reached")


def test_busy_workers_that_finish_jobs_get_the_advice_to_add_runners(conn, monitor):
    for _ in range(2):
        enqueue(conn, KIND)
    wait(conn)
    claim_one(conn, KIND)
    announce(conn, free=0)
    [incident] = incidents(monitor)
    assert "Add runners" in incident["warning"]
    assert not incident["is_critical"]


@pytest.mark.quick(every=3)
@pytest.mark.parametrize("limit", ["key", "max_running", "max_running_per_tenant", "max_rate"])
@pytest.mark.parametrize(("arrivals", "cause"), [(0, None), (2, "growing")])
def test_moving_work_warns_only_if_its_backlog_grows(conn, connect, monitor, limit, arrivals, cause):
    options = {"lock_key": "k"} if limit == "key" else {}
    make_kind(conn, KIND, **({} if options else {limit: "1/m" if limit == "max_rate" else 1}))
    for _ in range(20):
        enqueue(conn, KIND, **options)
    for _ in range(9):
        finish(conn, claim_one(conn, KIND))
        for _ in range(arrivals):
            enqueue(conn, KIND, **options)
        wait(conn, 2)
        pass_time(conn, 120)
    assert [each["cause"] for each in incidents(monitor)] == ([cause] if cause else [])
    claiming = connect(autocommit=False)
    assert len(claim(claiming, KIND, limit=99)) == 1
    assert [each["cause"] for each in incidents(monitor)] == ([cause] if cause else [])
    claiming.commit()
    assert [each["cause"] for each in incidents(monitor)] == ([cause] if cause else [])
    [forecast] = [each for each in call(monitor, "job_forecast") if each["job_kind"] == KIND]
    assert (forecast["drain_seconds"] == float("inf")) == forecast["is_growing"] == bool(cause)


@pytest.mark.quick(every=3)
@pytest.mark.parametrize("workers", ["busy", "idle", "claiming"])
@pytest.mark.parametrize("limit", ["key", "max_running", "max_running_per_tenant", "max_rate", "max_rate_per_tenant"])
def test_unreached_limit_does_not_suppress_the_warning(conn, connect, monitor, limit, workers):
    if limit != "key":
        make_kind(conn, KIND, **{limit: "1000/s" if "rate" in limit else 10})
    tenant = make_tenant(conn)
    for number in range(40):
        enqueue(conn, KIND, tenant_id=tenant, lock_key=f"k{number}" if limit == "key" else None)
    wait(conn)
    for _ in range(2):
        for job in claim(conn, KIND, limit=8):
            finish(conn, job)
    assert len(claim(conn, KIND, limit=8)) == 8
    announce(conn, free=0 if workers == "busy" else 4)
    if workers == "claiming":
        claim_one(connect(autocommit=False), KIND)
    assert [each["name"] for each in incidents(monitor)] == ["long_wait"]


@pytest.mark.parametrize("limit", ["max_running", "max_running_per_tenant", "max_rate"])
def test_limit_explains_a_wait_only_while_it_is_in_full_use(conn, monitor, limit):
    make_kind(conn, KIND, **{limit: "1/m" if limit == "max_rate" else 3})
    for _ in range(9):
        enqueue(conn, KIND)
    wait(conn)
    for job in claim(conn, KIND, limit=1 if limit == "max_rate" else 3):
        finish(conn, job)
    assert incidents(monitor) == []
    wait(conn, 4)
    pass_time(conn, 240)
    assert [each["name"] for each in incidents(monitor)] == ["long_wait"]


def test_rate_that_needs_more_than_a_day_warns(conn, monitor):
    make_kind(conn, KIND, max_rate="1/h")
    conn.execute("select mdm.enqueue_job(%s) from generate_series(1, 73)", (KIND,))
    finish(conn, claim_one(conn, KIND))
    wait(conn)
    [incident] = incidents(monitor)
    assert incident["summary"] == "export waits: the backlog needs 3 days at its rate, limit or lock key"


def test_long_line_that_moves_does_not_hide_one_that_hangs(conn, monitor):
    conn.execute("select mdm.enqueue_job(%s, p_lock_key => 'busy') from generate_series(1, 1100)", (KIND,))
    for _ in range(2):
        enqueue(conn, KIND, lock_key="hung")
    running = {job["lock_key"]: job for _ in range(3) for job in claim(conn, KIND, limit=2000)}
    wait(conn)
    for _ in range(30):
        finish(conn, running["busy"])
        running["busy"] = claim_one(conn, KIND)
    assert [each["job_id"] for each in incidents(monitor)] == [running["hung"]["id"]]


def test_schedule_that_keeps_skipping_names_its_job(conn, monitor):
    call(conn, "set_schedule", name="poll", cron="5m", job_kind=KIND)
    call(conn, "alter_schedule", name="poll", settings={"overlap": False})
    call(conn, "run_schedule", name="poll")
    job = claim_one(conn, KIND)
    wait(conn, 14)
    assert incidents(monitor) == []
    wait(conn, 7)
    conn.execute("update mdm.aa_job_schedule set last_at = last_at - interval '21 minutes'")
    [incident] = incidents(monitor)
    assert incident["summary"] == f"Schedule poll skips its runs: job {job['id']} is still running"
    waits.wait(conn, job, {"signal": "go"})
    assert incidents(monitor)[0]["summary"].endswith("is a workflow that still waits")
    waits.send(conn, "go")
    finish(conn, waits.resume(conn, kind=KIND)[0])
    assert incidents(monitor) == []
