"""Jobs that a provider refuses repeatedly: their own delays, and what the other jobs get."""

import json
from datetime import timedelta

import pytest

from factories.dashboard import bind
from factories.jobs import (
    audit,
    call,
    claim,
    claim_one,
    cool_down,
    enqueue,
    enqueue_many,
    fail,
    finish,
    ids,
    job,
    make_kind,
    make_tenant,
    release,
    rows,
    statuses,
    value,
    violations,
)
from factories.limits import parked, pass_time, share_limit

KINDS = ("sync", "push")
COOL_DOWN_SECONDS = 60
BACKDATE = """
    with refusals as (
      update mdm.aa_job_refusal set refused_at = refused_at - %(by)s, delayed_until = delayed_until - %(by)s,
        evidence_since = evidence_since - %(by)s)
    update mdm.aa_job
    set created_at = created_at - %(by)s, available_at = available_at - %(by)s, due_at = due_at - %(by)s,
      claimed_at = claimed_at - %(by)s, completed_at = completed_at - %(by)s"""


@pytest.fixture(autouse=True)
def kinds(conn):
    conn.execute("select setseed(0)")  # for the jitter of the delays
    for name in KINDS:
        make_kind(conn, name, base_delay="1s", max_delay="1s")
    yield
    assert violations(conn) == {}


def wait(conn, cool_downs=1.0):
    pass_time(conn, cool_downs * COOL_DOWN_SECONDS)
    conn.execute(BACKDATE, {"by": timedelta(seconds=cool_downs * COOL_DOWN_SECONDS)})
    conn.execute("set mdm.sweep_at = ''")


def play(conn, periods, is_refused, *, size=1, per_tenant=False):
    """Make one call in each period, which is as long as a cool-down. Returns how many calls were accepted."""
    accepted = 0
    for _ in range(periods):
        claimed = claim(conn, *KINDS, limit=size)
        if any(map(is_refused, ids(claimed))):
            for each in claimed:
                cool_down(conn, each, per_tenant=per_tenant, reason="too large")
        elif claimed:
            accepted += 1
            for each in claimed:
                finish(conn, each)
        wait(conn, 1.01)
    return accepted


def own_delay(conn, job_id):
    """In cool-downs, after the one that has just begun."""
    left = value(conn, "select available_at - now() from mdm.aa_job where id = %s", job_id)
    return max(left.total_seconds() / COOL_DOWN_SECONDS - 1, 0)


def let_another_through(conn, **parameters):
    enqueue(conn, "sync", priority=0, **parameters)
    finish(conn, claim_one(conn, "sync"))


def refuse_twice(conn, between=lambda claimed: claimed, *, tenant=None, other_tenant=None, **refusal):
    job_id = enqueue(conn, "sync", tenant_id=tenant)
    cool_down(conn, claim_one(conn, "sync"), **refusal)
    wait(conn)
    let_another_through(conn, tenant_id=other_tenant or tenant)
    cool_down(conn, between(claim_one(conn, "sync")), reason="too large", **refusal)
    return job_id


@pytest.mark.parametrize("count", [1, pytest.param(10, marks=pytest.mark.slow)])
@pytest.mark.parametrize("advantage", ["priority", "turn", "member", "lock key", "own tenant"])
def test_others_regain_half_of_the_time(conn, advantage, count):
    common = {"tenant_id": make_tenant(conn), "lock_key": "shop" if advantage == "lock key" else None}
    own = {"tenant_id": make_tenant(conn)} if advantage == "turn" else {"priority": 1}
    make_kind(conn, "sync", fair=advantage == "turn")
    if advantage == "member":
        share_limit(conn, "provider", *KINDS, max_rate_per_tenant="10/s")
    bad = {enqueue(conn, "push" if advantage == "member" else "sync", **common | own) for _ in range(count)}
    for _ in range(10 + 6 * count):
        enqueue(conn, "sync", **common)
    per_tenant = advantage == "own tenant"
    play(conn, 3 * count + 1, bad.__contains__, per_tenant=per_tenant)
    periods = 6 + 3 * count
    assert play(conn, periods, bad.__contains__, per_tenant=per_tenant) > periods / 2
    assert {(job(conn, each)["status"], job(conn, each)["attempts"]) for each in bad} == {("pending", 0)}


def test_it_does_not_take_every_token_of_a_slow_rate(conn):
    make_kind(conn, "sync", max_rate="1/h")
    bad = enqueue(conn, "sync", priority=1)
    good = enqueue(conn, "sync")
    for _ in range(2):
        play(conn, 1, bad.__eq__)
        wait(conn, 60)
    assert ids(claim(conn, "sync")) == [good]


@pytest.mark.parametrize(("first", "longest"), [("6 hours", 3), ("1 second", 17)], ids=["cool-down", "downtime"])
def test_long_wait_does_not_lead_to_a_long_delay(conn, first, longest):
    enqueue(conn, "sync")
    urgent = enqueue(conn, "sync", priority=1)
    cool_down(conn, claim_one(conn, "sync"), delay=first)
    wait(conn, 360)
    cool_down(conn, claim_one(conn, "sync"))
    assert 1 < own_delay(conn, urgent) < longest


def test_it_does_not_take_every_turn_of_a_busy_worker(conn):
    bad = enqueue(conn, "sync", priority=1)
    good = enqueue(conn, "sync")
    for _ in range(4):
        play(conn, 1, bad.__eq__)
        wait(conn, 30)
    assert job(conn, good)["status"] == "done"


def test_delay_doubles_up_to_its_cap_and_the_warning_names_the_job(conn, connect):
    job_id = refuse_twice(conn)
    for expected in (2, 4, 8, 16, 32, 64, 100, 100, 100):
        assert expected - 0.5 < own_delay(conn, job_id) <= min(1.25 * expected, 100)
        wait(conn, 101)
        let_another_through(conn)
        cool_down(conn, claim_one(conn, "sync"), reason="too large")
    assert job(conn, job_id)["releases"] == 11
    assert any("throttled 11 times in a row" in row["detail"] for row in call(conn, "explain_job", job_id=job_id))

    victim = enqueue(conn, "sync")
    conn.execute("update mdm.aa_job set releases = 99 where id = %s", [victim])
    enqueue_many(conn, "sync", 1000)
    [check] = rows(connect(role="mdm_monitor"), "select * from mdm.v_job_checks where item ^@ 'given back'")
    assert (check["value"], check["job_id"]) == ("2", job_id)
    assert f"job {job_id} (11 times): too large." in check["warning"]


@pytest.mark.parametrize("backlog", ["single", "plain", "strict", "urgent", "fair"])
def test_backlog_resumes_as_soon_as_the_provider_does(conn, backlog):
    make_kind(conn, "sync", strict_order=backlog == "strict", fair=backlog == "fair")
    key = "shop" if backlog == "strict" else None
    tenant = make_tenant(conn) if backlog == "fair" else None
    enqueue(conn, "sync", lock_key=key, tenant_id=tenant, priority=1 if backlog == "urgent" else 100)
    count = 1 if backlog == "single" else 5
    for _ in range(count - 1):
        enqueue(conn, "sync", lock_key=key)
    play(conn, 14, lambda job_id: True)
    assert value(conn, "select sum(releases) from mdm.aa_job") == 14
    play(conn, count, lambda job_id: False)
    assert statuses(conn) == {"done": count}


def test_delayed_job_keeps_its_strict_key_and_no_other(conn):
    make_kind(conn, "sync", strict_order=True)
    bad, behind = (enqueue(conn, "sync", lock_key="a", priority=1) for _ in range(2))
    for _ in range(3):
        enqueue(conn, "sync", lock_key="b")
    assert play(conn, 8, bad.__eq__) == 3
    assert parked(conn) == [behind]


def test_refused_job_stands_aside_for_the_same_strict_key_of_another_tenant(conn):
    make_kind(conn, "sync", strict_order=True)
    bad = enqueue(conn, "sync", tenant_id=make_tenant(conn), lock_key="a", priority=1)
    enqueue(conn, "sync", tenant_id=make_tenant(conn), lock_key="a")
    assert play(conn, 4, bad.__eq__) == 1


def test_other_jobs_of_a_refused_bulk_call_get_through(conn):
    call(conn, "describe_handler", job_kind="sync", queue=None, bulk_size=8)
    conn.execute("select setseed(0)")
    jobs = [enqueue(conn, "sync") for _ in range(8)]
    play(conn, 25, jobs[-1].__eq__, size=8)
    assert statuses(conn) == {"done": 7, "pending": 1}


def test_busy_provider_delays_only_the_job_that_began_the_cool_down(conn):
    enqueue_many(conn, "sync", 6)
    for _ in range(2):
        wait(conn)
        accepted, *refused = claim(conn, "sync", limit=6)
        finish(conn, accepted)
        for each in refused:
            cool_down(conn, each)
    assert [own_delay(conn, each) > 0 for each in ids(refused)] == [True, False, False, False]


def test_job_that_began_before_the_outage_proves_nothing(conn):
    enqueue_many(conn, "sync", 2)
    slow, refused = claim(conn, "sync", limit=2)
    cool_down(conn, refused)
    finish(conn, slow)
    wait(conn)
    cool_down(conn, claim_one(conn, "sync"))
    assert own_delay(conn, refused["id"]) == 0


@pytest.mark.parametrize("lasts", [0, 3], ids=["ends just after it", "outlasts three cool-downs"])
def test_jobs_that_run_beside_it_show_that_it_is_to_blame(conn, lasts):
    bad = enqueue(conn, "sync")
    running, delays = [], []
    for _ in range(3 + lasts):
        enqueue(conn, "sync")
        refused, good = sorted(claim(conn, "sync", limit=2), key=lambda each: each["id"])
        cool_down(conn, refused)
        delays.append(own_delay(conn, bad))
        running.append(good)
        if len(running) > lasts:
            finish(conn, running.pop(0))
        wait(conn)
    assert not any(delays[:-1])
    assert delays[-1] > 1.5


@pytest.mark.parametrize("was_throttled_before", [False, True])
def test_jobs_that_end_one_by_one_during_an_outage_make_no_delay_grow(conn, was_throttled_before):
    job_id = enqueue(conn, "sync", priority=200)
    if was_throttled_before:
        play(conn, 1, job_id.__eq__)
    enqueue_many(conn, "sync", 5)
    for in_flight in claim(conn, "sync", limit=5):
        cool_down(conn, claim_one(conn, "sync"))
        assert own_delay(conn, job_id) <= (2.5 if was_throttled_before else 0)
        finish(conn, in_flight)
        wait(conn, 4)


def test_other_tenants_prove_nothing_about_a_tenants_own_budget(conn):
    job_id = refuse_twice(conn, tenant=make_tenant(conn), other_tenant=make_tenant(conn), per_tenant=True)
    assert own_delay(conn, job_id) == 0


@pytest.mark.parametrize("event", ["step", "progress", "failure", "replay", "snooze", "yield", "unstarted"])
def test_count_starts_again_after_progress_or_a_replay(conn, event):
    def between(claimed):
        if event in ("step", "progress"):
            call(conn, "save_step", job_id=claimed["id"], lease_no=claimed["lease_no"], name=event, value={"done": 1})
            return claimed
        if event == "snooze":
            release(conn, claimed)
        elif event == "yield":
            call(conn, "yield_job", job_id=claimed["id"], lease_no=claimed["lease_no"])
        elif event == "unstarted":
            conn.execute("select mdm.release_unstarted_jobs(array[%(id)s], array[%(lease_no)s])", claimed)
        else:
            fail(conn, claimed, retryable=event == "failure", retry_after="0")
        if event == "replay":
            call(conn, "replay_job", job_id=claimed["id"])
        return claim_one(conn, "sync")

    assert (own_delay(conn, refuse_twice(conn, between)) > 0) == (event == "unstarted")


def test_job_that_commits_a_chunk_before_every_refusal_stops_nobody(conn):
    bad = enqueue(conn, "sync", priority=1)
    enqueue_many(conn, "sync", 15)

    def is_refused(job_id):
        call(conn, "save_step", job_id=job_id, lease_no=job(conn, job_id)["lease_no"], name="jobrunner.chunk", value={})
        return job_id == bad

    assert play(conn, 15, is_refused) > 7
    assert own_delay(conn, bad) < 3


@pytest.mark.parametrize("cool_downs_passed", [0, 1])
def test_ending_the_cool_down_ends_the_delay(conn, connect, cool_downs_passed):
    share_limit(conn, "provider", *KINDS)
    job_id = refuse_twice(conn)
    wait(conn, cool_downs=cool_downs_passed)
    assert claim(conn, "sync") == []
    call(connect(role="mdm_admin"), "end_cool_down", name="push")
    assert ids(claim(conn, "sync")) == [job_id]
    assert audit(conn, "push")[-1]["payload"] == {"delays_ended": 1}


def test_operator_ends_only_the_delays_in_the_chosen_scope(conn, connect):
    ours, theirs = make_tenant(conn), make_tenant(conn)
    own, foreign = (refuse_twice(conn, tenant=tenant, per_tenant=True) for tenant in (ours, theirs))
    call(conn, "end_cool_down", name="sync", per_tenant=False)
    assert own_delay(conn, own) > 0
    bind(conn, "test_mdm_admin", ours)
    call(connect(role="mdm_admin"), "end_cool_down", name="sync")
    assert own_delay(conn, own) == 0
    assert own_delay(conn, foreign) > 0


def test_time_that_somebody_else_sets_is_neither_awaited_nor_undone(conn, connect):
    job_id = refuse_twice(conn)
    other = connect(autocommit=False)
    other.execute("update mdm.aa_job set available_at = now() + '1 day' where id = %s", [job_id])
    call(connect(options="-c lock_timeout=5s"), "end_cool_down", name="sync")
    other.commit()
    call(conn, "end_cool_down", name="sync")
    assert own_delay(conn, job_id) > 1000


def test_claim_reports_a_delay_that_ends_soon(conn):
    def claim_in(**parameters):
        with conn.transaction():
            claim(conn, "sync", **parameters)
            return json.loads(value(conn, "select current_setting('mdm.claim_rates')"))["sync"]["claim_in"]

    refuse_twice(conn)
    assert claim_in() is None
    wait(conn, 2)
    assert 30 < claim_in() < 90
    assert claim_in(tenant_ids=[make_tenant(conn)]) is None


def test_refusal_is_deleted_with_its_job(conn):
    tenant = make_tenant(conn)
    refuse_twice(conn, tenant=tenant)
    call(conn, "purge_tenant", tenant_id=tenant, reason="asked for it")
    assert rows(conn, "select from mdm.aa_job_refusal") == []
