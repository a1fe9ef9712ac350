"""A worker that serves the member `b` and the unlimited kind `p` is kept free while `a` fills their shared limit."""

import json
from datetime import timedelta

import pytest

from factories.jobs import call, claim, cool_down, enqueue, enqueue_many, finish, make_kind, make_tenant, value
from factories.limits import pass_time, share_limit
from installed import bind_to_tenant

SLOTS = ["max_running", "max_running_per_tenant"]
KEPT_FOR = "select worker_kept_until - clock_timestamp() from mdm._turn_of_member('b')"


def fill_limit(conn, setting="max_running", size=1, tenant=None):
    """Start a job of `a`, which is returned, and leave backlogs of all three kinds."""
    share_limit(conn, "provider", "a", "b", **{setting: size})
    make_kind(conn, "p")
    call(conn, "announce_runner", runner_id="competitor", kinds=["a"])
    call(conn, "announce_runner", runner_id="busy", kinds=["b", "p"])
    for kind in "aaabb" + "p" * 9:
        enqueue(conn, kind, tenant_id=tenant, priority=1 if kind == "b" else None)
    [running] = claim(conn, "a", limit=3)
    return running


def poll(conn, kinds="bp", limit=1, worker_id="w1"):
    """Claim as a worker that keeps polling, and return the initials of the kinds."""
    return "".join(row["job_kind"] for row in claim(conn, *kinds, limit=limit, floor={}, worker_id=worker_id))


def come_back(conn, after_seconds):
    conn.execute(
        "select set_config(mdm._away_setting('provider'), (date_part('epoch', now()) - %s)::text, false)",
        [after_seconds],
    )


@pytest.mark.parametrize("setting", SLOTS)
@pytest.mark.parametrize("is_bound", [False, True])
def test_worker_waits_for_the_turn_of_its_member(conn, connect, setting, is_bound):
    tenant = make_tenant(conn)
    running = fill_limit(conn, setting, tenant=tenant)
    if is_bound:
        bind_to_tenant(conn, "test_mdm_worker", tenant)
    worker = connect(role="mdm_worker")
    assert poll(worker, limit=3) == "pp"
    assert poll(connect(role="mdm_worker")) == "", "behind a pooler, the next claim has another session"
    finish(conn, running)
    assert poll(worker) == "b"


@pytest.mark.parametrize("setting", ["max_rate", "max_rate_per_tenant"])
@pytest.mark.parametrize(("token_in", "started"), [(4, ""), (600, "p")])
def test_worker_waits_only_for_a_token_that_comes_soon(conn, setting, token_in, started):
    fill_limit(conn, setting, "1/h")
    pass_time(conn, 3600 - token_in)
    assert poll(conn) == started


@pytest.mark.parametrize("setting", SLOTS)
@pytest.mark.parametrize(("away", "longest"), [(3, 4), (600, 5)])
def test_worker_is_kept_no_longer_than_it_was_away(conn, setting, away, longest):
    fill_limit(conn, setting)
    come_back(conn, away)
    assert poll(conn) == ""
    assert value(conn, KEPT_FOR) <= timedelta(seconds=longest)
    pass_time(conn, longest)
    assert poll(conn) == "p"


def test_kept_worker_is_told_to_ask_again_although_its_jobs_are_parked(conn):
    fill_limit(conn, "max_running_per_tenant")
    with conn.transaction():
        assert poll(conn) == ""
        assert json.loads(value(conn, "select current_setting('mdm.claim_rates')"))["b"]["claim_in"] == 0.05


@pytest.mark.parametrize("setting", SLOTS)
def test_only_one_worker_of_a_fleet_is_kept(conn, connect, setting):
    running = fill_limit(conn, setting)
    fleet = {f"w{number}": connect() for number in range(4)}
    for worker in fleet.values():  # compile the functions before the five seconds begin
        with worker.transaction(force_rollback=True):
            poll(worker)
    assert [poll(worker, worker_id=name) for name, worker in fleet.items()] == ["", "p", "p", "p"]
    assert poll(conn, worker_id="w0") == ""
    finish(conn, running)
    assert poll(conn, worker_id="w0") == "b"


def test_other_workers_are_not_told_to_ask_again(conn):
    fill_limit(conn, "max_running_per_tenant")
    assert poll(conn) == ""
    with conn.transaction():
        assert poll(conn, "b", worker_id="other") == ""
        assert json.loads(value(conn, "select current_setting('mdm.claim_rates')"))["b"]["claim_in"] is None


def test_limit_does_not_wait_for_a_busy_worker_whose_member_keeps_its_position(conn):
    running = fill_limit(conn)
    conn.execute("update mdm.aa_job set priority = 100")
    assert poll(conn, "b") == ""
    assert poll(conn) == "p"
    pass_time(conn, 0.1)
    finish(conn, running)
    [running] = claim(conn, "a")

    pass_time(conn, 60)
    assert poll(conn, "a") == ""
    come_back(conn, 60)
    assert poll(conn) == ""
    finish(conn, running)
    conn.execute("update mdm.aa_job_member_turn set expires_at = 'infinity'")
    assert poll(conn, "a") == ""
    assert poll(conn) == "b"


@pytest.mark.parametrize("setting", SLOTS)
@pytest.mark.parametrize("case", ["serves all", "may stop", "competitor paused", "cool-down"])
def test_no_worker_is_kept_in_vain(conn, setting, case):
    running = fill_limit(conn, setting)
    if case == "competitor paused":
        call(conn, "pause_kind", job_kind="a")
    elif case == "cool-down":
        cool_down(conn, running, delay="1 hour", per_tenant=setting != "max_running")
        assert poll(conn, "a") == ""
    [row] = claim(conn, *("abp" if case == "serves all" else "bp"), floor=None if case == "may stop" else {})
    assert row["job_kind"] == "p"


@pytest.mark.parametrize("setting", SLOTS)
def test_kept_worker_takes_more_urgent_jobs_and_is_freed_when_its_member_has_none(conn, setting):
    fill_limit(conn, setting)
    assert poll(conn) == ""
    enqueue(conn, "p", priority=0)
    assert poll(conn) == "p"
    conn.execute("select mdm.stop_job(id) from mdm.aa_job where job_kind = 'b'")
    assert poll(conn) == "p"


def test_empty_place_costs_no_token(conn):
    fill_limit(conn)
    make_kind(conn, "r", max_rate="1/h", burst=3)
    enqueue_many(conn, "r", 5)
    assert poll(conn, "br", limit=2) == "r"
    assert poll(conn, "r", limit=5) == "rr"
