"""strict_order: a job keeps the later jobs of its lock key waiting until it is done, cancelled or discarded."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    age,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    make_kind,
    make_tenant,
    recover,
    release,
    rows,
    status,
    value,
)
from factories.limits import ENDS, die, parked

STRICT, STRICT_TOO, PLAIN = KINDS = ("strict", "strict_too", "plain")
LATER = "2100-01-01Z"


@pytest.fixture(autouse=True)
def kinds(conn):
    for kind in KINDS:
        make_kind(conn, kind, strict_order=kind != PLAIN)


def add(conn, kind=STRICT, **parameters):
    return enqueue(conn, kind, **{"lock_key": "customer:42", **parameters})


def run_all(conn):
    """Claim and finish until nothing is left that may run. Returns the ids in the order in which they ran."""
    ran = []
    while batch := claim(conn, *KINDS, limit=100):
        for claimed in batch:
            finish(conn, claimed)
        ran += ids(batch)
    return ran


def add_dead(conn, kind=STRICT, **parameters):
    job_id = add(conn, kind, **parameters)
    die(conn, claim_one(conn, kind))
    return job_id


def explain(conn, job_id):
    found = {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=job_id)}
    found.pop("no live runner", None)
    return found


def blocked_keys(conn):
    return rows(conn, "select job_kind, amount, value, warning from mdm.job_warnings() where name = 'blocked_key'")


@pytest.mark.parametrize("parked_before", [False, True])
@pytest.mark.parametrize("how", ENDS)
def test_key_goes_on_only_after_success_or_cancellation(conn, how, parked_before):
    first, second, third = (add(conn) for _ in range(3))
    [claimed] = claim(conn, STRICT, limit=10 if parked_before else 1)
    ENDS[how](conn, claimed)
    others = [add(conn, lock_key="other"), add(conn, tenant_id=make_tenant(conn)), add(conn, lock_key=None)]
    if status(conn, first) in ("done", "failed"):
        assert [job_id for job_id in run_all(conn) if job_id not in others] == [second, third]
        return
    assert run_all(conn) == others
    call(conn, "replay_job" if status(conn, first) == "dlq" else "run_job_now", job_id=first)
    assert run_all(conn) == [first, second, third]


def test_recovered_and_released_jobs_stay_first(conn):
    jobs = [add(conn, priority=priority) for priority in (3, 2, 1)]
    release(conn, claim_one(conn, STRICT))
    age(conn, claim_one(conn, STRICT)["id"])
    assert recover(conn) == {jobs[0]: "pending"}
    assert run_all(conn) == jobs


@pytest.mark.parametrize("act", ["stop_job", "discard_job"])
def test_skipping_a_dead_job_lets_the_key_go_on(conn, act):
    dead, second = add_dead(conn), add(conn)
    assert run_all(conn) == []
    call(conn, act, job_id=dead)
    assert run_all(conn) == [second]


def test_replayed_cancelled_job_goes_before_those_that_still_wait(conn):
    first, second, third = (add(conn) for _ in range(3))
    call(conn, "cancel_job", job_id=first)
    running = claim_one(conn, STRICT)
    call(conn, "replay_job", job_id=first)
    assert (running["id"], run_all(conn)) == (second, [])
    finish(conn, running)
    assert run_all(conn) == [first, third]


def test_priority_orders_keys_but_not_the_jobs_of_one(conn):
    slow, urgent = add(conn, priority=200), add(conn, priority=1)
    other = add(conn, lock_key="other", priority=100)
    assert run_all(conn) == [other, slow, urgent]


def test_delayed_job_keeps_later_jobs_waiting_but_not_earlier_ones(conn):
    first, delayed, last = add(conn), add(conn, available_at=LATER), add(conn)
    assert run_all(conn) == [first]
    call(conn, "run_job_now", job_id=delayed)
    assert run_all(conn) == [delayed, last]


def test_jobs_of_all_kinds_wait_for_a_strict_job(conn):
    dead = add_dead(conn)
    later = [add(conn, kind, priority=-number) for number, kind in enumerate((PLAIN, STRICT_TOO, PLAIN, STRICT))]
    assert run_all(conn) == []
    call(conn, "replay_job", job_id=dead)
    assert run_all(conn) == [dead, *later]


def test_job_of_another_kind_blocks_nothing_when_it_cannot_run(conn):
    add_dead(conn, PLAIN)
    add(conn, PLAIN, available_at=LATER)
    due, strict = add(conn, PLAIN), add(conn)
    assert run_all(conn) == [due, strict]
    assert blocked_keys(conn) == []


@pytest.mark.parametrize("paused", [True, False], ids=["paused", "without a runner"])
@pytest.mark.parametrize("kind", [STRICT_TOO, PLAIN])
def test_kind_that_is_not_served_blocks_the_key_only_if_it_is_strict(conn, kind, paused):
    add(conn, kind)
    second = add(conn)
    if paused:
        call(conn, "pause_kind", job_kind=kind)
    assert ids(claim(conn, *(KINDS if paused else [STRICT]), limit=10)) == ([second] if kind == PLAIN else [])


def test_first_job_keeps_its_place_while_it_waits_for_a_tenant_limit(conn):
    tenant = make_tenant(conn)
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=STRICT, settings={"max_running": 0})
    jobs = [add(conn, tenant_id=tenant), add(conn, PLAIN, tenant_id=tenant, priority=1)]
    assert run_all(conn) == []
    call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=STRICT, settings={"max_running": 1})
    assert run_all(conn) == jobs


@pytest.mark.parametrize("setting", ["max_rate", "max_rate_per_tenant"])
def test_first_job_keeps_its_place_while_it_waits_for_its_rate(conn, setting):
    make_kind(conn, STRICT, **{setting: "1/h"})
    tenant = make_tenant(conn)
    first, *others = (add(conn, kind, tenant_id=tenant) for kind in (STRICT, STRICT, PLAIN))
    assert run_all(conn) == [first]
    make_kind(conn, STRICT, **{setting: None})
    assert run_all(conn) == others


def test_updated_job_keeps_its_place(conn):
    first, second = add(conn, idempotency_key="k"), add(conn)
    assert add(conn, idempotency_key="k", on_conflict="update", available_at="now", priority=500) == first
    assert run_all(conn) == [first, second]


@pytest.mark.parametrize("dies_first", [True, False])
def test_superseded_job_blocks_nothing_and_its_successor_goes_last(conn, dies_first):
    add(conn, idempotency_key="k")
    running, between = claim_one(conn, STRICT), add(conn)
    if dies_first:
        die(conn, running)
        assert run_all(conn) == []
    successor = add(conn, idempotency_key="k", on_conflict="update")
    if not dies_first:
        fail(conn, running)
    assert blocked_keys(conn) == []
    assert run_all(conn) == [between, successor]


def test_list_of_jobs_runs_in_its_order_whatever_the_idempotency_keys(conn):
    keys = ["9", None, "10", "9", None, "1"]
    jobs = [{"job_kind": STRICT, "lock_key": "a", "idempotency_key": key} for key in keys]
    enqueued = sorted(call(conn, "enqueue_jobs", jobs=Jsonb(jobs)), key=lambda row: row["ord"])
    assert [row["outcome"] for row in enqueued] == ["inserted"] * 3 + ["existing"] + ["inserted"] * 2
    inserted = [row["job_id"] for row in enqueued if row["outcome"] == "inserted"]
    stored = rows(conn, "select idempotency_key from mdm.aa_job order by id")
    assert [row["idempotency_key"] for row in stored] == ["9", None, "10", None, "1"]
    last = add(conn, lock_key="a")
    assert run_all(conn) == [*inserted, last]


def test_callback_does_not_block_the_members_of_its_batch(conn):
    same = {"job_kind": STRICT, "lock_key": "a"}
    [row] = call(conn, "enqueue_batch", jobs=Jsonb([same, same]), then=same)
    assert len(run_all(conn)) == 2
    later = add(conn, lock_key="a")
    call(conn, "close_batches")
    assert run_all(conn) == [row["enqueue_batch"], later]


def test_job_that_commits_late_goes_before_those_that_still_wait(conn, connect):
    producer = connect(role="mdm_producer")
    with producer.transaction():
        late = add(producer)
        early, waiting = add(conn), add(conn)
        running = claim_one(conn, STRICT)
    assert (running["id"], run_all(conn)) == (early, [])
    finish(conn, running)
    assert run_all(conn) == [late, waiting]


def test_switching_on_applies_to_existing_jobs_and_switching_off_frees_them(conn):
    dead, second = add_dead(conn, PLAIN), add(conn, PLAIN)
    make_kind(conn, PLAIN, strict_order=True)
    assert run_all(conn) == []
    assert [row["value"] for row in blocked_keys(conn)] == [f"job {dead} blocks customer:42"]
    make_kind(conn, PLAIN, strict_order=False)
    assert run_all(conn) == [second]


def test_sweep_wakes_the_oldest_job_although_a_more_urgent_one_is_locked(conn, connect):
    dead, second = add_dead(conn), add(conn)
    assert run_all(conn) == []
    urgent = add(conn, priority=1)
    other = connect()
    with other.transaction():
        other.execute("select from mdm.aa_job where id = %s for update", (urgent,))
        call(conn, "discard_job", job_id=dead)
        assert run_all(conn) == [second]


@pytest.mark.parametrize("how", ["fail_job", "fail_job for good"])
def test_backlog_of_a_blocked_key_is_parked_once(conn, how):
    add(conn)
    ENDS[how](conn, claim_one(conn, STRICT))
    backlog = [add(conn, kind) for kind in KINDS * 5]
    versions = "select array_agg(xmin::text order by id) from mdm.aa_job"
    assert (run_all(conn), parked(conn)) == ([], backlog)
    before = value(conn, versions)
    assert run_all(conn) == run_all(conn) == []
    assert value(conn, versions) == before
    with conn.transaction():
        conn.execute("select set_config('role', mdm._owner()::regrole::text, true)")
        checked = conn.execute("select o_visited, o_key_jobs from mdm._next_limits_to_check('', false, null)")
        assert checked.fetchall() == [(1, None)]


def test_retention_keeps_a_dead_job_that_blocks_its_key(conn):
    for kind in KINDS:
        make_kind(conn, kind, retention_dlq="0")
    superseded = add_dead(conn, lock_key="b", idempotency_key="k")
    purged = [add_dead(conn, lock_key=None), add_dead(conn, PLAIN), superseded]
    blocker = add_dead(conn)
    add(conn, lock_key="b", idempotency_key="k", on_conflict="update")
    call(conn, "purge_jobs")
    assert [status(conn, job_id) for job_id in (*purged, blocker)] == ["gone", "gone", "gone", "dlq"]


def test_explain_job_names_the_blocker_and_the_remedy(conn):
    first, second = add(conn), add(conn, PLAIN)
    waits = f"job {first} must finish first with the lock key customer:42; see mdm.explain_job({first})"
    assert explain(conn, second) == {"lock key blocked": waits}
    assert list(explain(conn, first)) == ["next in line"]
    [running] = claim(conn, *KINDS, limit=2)
    assert list(explain(conn, second)) == ["lock key taken"]
    die(conn, running)
    remedy = (
        f"job {first} is dead, and the later jobs with the lock key customer:42 wait for it; "
        f'continue with "select mdm.replay_job({first})", or give it up: see docs/operate/alerts.md#lockkeyblocked'
    )
    assert explain(conn, second) == {"lock key blocked": remedy}
    assert explain(conn, first) == {
        "dead": "failed permanently after 1 of 10 attempts: broken",
        "lock key blocked": remedy,
    }


def test_warning_names_the_dead_jobs_until_they_are_dealt_with(conn, connect):
    monitor = connect(role="mdm_monitor")
    add_dead(conn, lock_key=None)
    dead = [add_dead(conn, lock_key=key) for key in "abcde"]
    for kind, key in ((STRICT, "a"), (STRICT, "b"), (PLAIN, "a"), (STRICT, "free")):
        add(conn, kind, lock_key=key)
    [health] = rows(monitor, "select subject, value, warning from mdm.v_job_health where item = 'blocked key'")
    assert health["subject"] == STRICT
    assert health["value"] == f"job {dead[0]} blocks a, job {dead[1]} blocks b, job {dead[2]} blocks c, and 2 more"
    assert f"mdm.replay_job({dead[0]})" in health["warning"]
    gauges = "select metric, job_kind, value from mdm.job_metrics() where metric ~ 'blocked' order by 1, 2"
    assert monitor.execute(gauges).fetchall() == [
        ("mdm_jobs_blocked", PLAIN, 1),
        ("mdm_jobs_blocked", STRICT, 2),
        ("mdm_jobs_warning_blocked_key", STRICT, 5),
    ]
    call(conn, "replay_jobs", filter={"all": True}, dry_run=False)
    assert monitor.execute(gauges).fetchall() == []


def test_bound_login_keeps_the_order_and_sees_only_its_own_blocked_keys(conn, connect):
    mine, theirs = make_tenant(conn), make_tenant(conn)
    add_dead(conn, tenant_id=theirs, lock_key="secret")
    dead, second = add_dead(conn, tenant_id=mine), add(conn, tenant_id=mine)
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_admin') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (mine,),
    )
    admin = connect(role="mdm_admin")
    assert claim(admin, STRICT) == []
    assert [row["value"] for row in blocked_keys(admin)] == [f"job {dead} blocks customer:42"]
    call(admin, "discard_job", job_id=dead)
    assert ids(claim(admin, STRICT)) == [second]
