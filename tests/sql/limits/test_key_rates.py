"""A rate and cool-downs for each lock key: what claims do."""

import json

import pytest

from factories.floors import old_snapshot, survey
from factories.jobs import (
    call,
    claim,
    claim_one,
    cool_down,
    cool_down_key,
    enqueue,
    finish,
    ids,
    job,
    make_due,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
    violations,
)
from factories.limits import parked, pass_time, share_limit
from installed import bind_to_tenant

HOUR = 3600
ODD_KEYS = ["shop 1", " ", "shop 1 ", "a", "%s ' \\ \n é", "k" * 255]


@pytest.fixture(params=["kind", "shared"])
def limit(request, conn):
    """Return a function that changes the limit of the kind "a", whose name it returns."""
    make_kind(conn, "a", max_running_per_lock_key=10)

    def change(**settings):
        if request.param == "kind":
            return make_kind(conn, "a", **settings)
        share_limit(conn, "api", "a", **settings)
        return "api"

    change()
    return change


def add(conn, count, key="k", kind="a", **options):
    return [enqueue(conn, kind, lock_key=key, **options) for _ in range(count)]


def poll(conn, *kinds):
    """Claim without sweeping, so that only timers wake jobs. Returns the jobs and mdm.claim_rates."""
    with conn.transaction():
        conn.execute("select set_config('mdm.sweep_at', date_part('epoch', clock_timestamp() + '9 s')::text, false)")
        claimed = claim(conn, *kinds, limit=100, floor={})
        return ids(claimed), json.loads(value(conn, "select current_setting('mdm.claim_rates')"))


def refuse(conn, key="k", *, delay="10 minutes", **options):
    """Run a job that cools its key down, and cancel it."""
    enqueue(conn, "a", lock_key=key, priority=0, **options)
    claimed = claim_one(conn, "a")
    started = cool_down_key(conn, claimed, delay=delay, reason="429")
    call(conn, "stop_job", job_id=claimed["id"])
    return started


def test_each_key_of_each_tenant_has_its_own_tokens(conn, limit):
    limit(max_rate_per_lock_key="1/h", burst_per_lock_key=2)
    lines = [add(conn, 4, key, tenant_id=tenant) for tenant in (make_tenant(conn), None) for key in ODD_KEYS]
    free = add(conn, 3, None)

    claimed, rates = poll(conn, "a")
    assert claimed == [job_id for line in lines for job_id in line[:2]] + free
    assert rates["a"]["claim_in"] == pytest.approx(HOUR, abs=60)
    assert rates["a"]["start_within"] == 0.5
    assert poll(conn, "a")[0] == []
    pass_time(conn, HOUR + 1)
    assert poll(conn, "a")[0] == [line[2] for line in lines]
    assert violations(conn) == {}


def test_job_that_is_alone_on_its_key_needs_a_token(conn, limit):
    limit(max_rate_per_lock_key="1/h")
    add(conn, 1)
    finish(conn, claim_one(conn, "a"))
    second = add(conn, 1)
    assert poll(conn, "a")[0] == []
    pass_time(conn, HOUR + 1)
    assert poll(conn, "a")[0] == second


def test_kinds_share_a_keys_tokens_and_need_their_own_too(conn):
    share_limit(conn, "api", "a", "b", max_rate_per_lock_key="1/h", burst_per_lock_key=3)
    make_kind(conn, "a", max_running_per_lock_key=9, max_rate_per_lock_key="1/h")
    make_kind(conn, "b", max_running_per_lock_key=9)
    first = add(conn, 1) + add(conn, 3, kind="b")
    second = add(conn, 2, "l") + add(conn, 1, "l", "b")
    assert poll(conn, "a", "b")[0] == first[:3] + second[:1]


def test_unlimited_kind_waits_behind_the_keys_backlog_unless_it_is_more_urgent(conn, limit):
    limit(max_rate_per_lock_key="1/h")
    make_kind(conn, "free", max_running_per_lock_key=10)
    backlog = add(conn, 2)
    behind = enqueue(conn, "free", lock_key="k")
    assert poll(conn, "a", "free")[0] == backlog[:1]
    urgent = enqueue(conn, "free", lock_key="k", priority=1)
    assert poll(conn, "a", "free")[0] == [urgent]
    assert behind in parked(conn)


def test_strict_order_combines_with_the_rate(conn):
    make_kind(conn, "a", strict_order=True, max_rate_per_lock_key="1/h")
    line = add(conn, 2) + add(conn, 1, priority=1)
    for job_id in line:
        assert poll(conn, "a")[0] == [job_id]
        finish(conn, job(conn, job_id))
        assert poll(conn, "a")[0] == []
        pass_time(conn, HOUR + 1)


def test_job_that_waits_for_its_key_takes_no_token_of_its_tenant(conn, limit):
    limit(max_rate_per_lock_key="1/h", max_rate_per_tenant="1/h", burst_per_tenant=2)
    busy, quiet, late = add(conn, 5), add(conn, 1, "l"), add(conn, 1, "m")
    assert poll(conn, "a")[0] == busy[:1] + quiet
    assert set(late) < set(parked(conn))


def test_unstarted_job_returns_its_token_and_a_late_one_exchanges_it(conn, limit):
    limit(max_rate_per_lock_key="1/h")
    first, _ = add(conn, 2)
    claimed = claim_one(conn, "a")
    call(conn, "release_unstarted_jobs", job_ids=[first], lease_nos=[claimed["lease_no"]])
    claimed = claim_one(conn, "a")
    renewed = value(conn, "select mdm.renew_tokens(%s, %s)", claimed["id"], claimed["lease_no"])
    assert renewed == {"start_within": 0.5}
    assert claim(conn, "a") == []


def test_removed_rate_frees_the_backlog(conn, limit):
    limit(max_rate_per_lock_key="1/h")
    line = add(conn, 3)
    claim_one(conn, "a", limit=9)
    limit(max_rate_per_lock_key=None)
    assert ids(claim(conn, "a", limit=9)) == line[1:]


@pytest.mark.parametrize("key", ODD_KEYS[:2] + ODD_KEYS[-2:], ids=["words", "space", "signs", "long"])
def test_cool_down_holds_back_only_its_key_and_needs_no_rate(conn, limit, key):
    name, mine = limit(), make_tenant(conn)
    started = refuse(conn, key, tenant_id=mine)
    assert (started["limit_name"], started["per_tenant"], started["lock_key"]) == (name, True, key)
    cooling = add(conn, 2, key, tenant_id=mine)
    others = add(conn, 1, key) + add(conn, 1, "other", tenant_id=mine) + add(conn, 1, None, tenant_id=mine)
    assert [row["find_cooling_jobs"] for row in call(conn, "find_cooling_jobs", job_ids=cooling + others)] == cooling

    claimed, rates = poll(conn, "a")
    assert claimed == others
    assert rates["a"]["claim_in"] == pytest.approx(600, abs=60)
    listed = rows(conn, "select limit_name, job_kinds, tenant_id, lock_key from mdm.v_job_cool_down")
    assert listed == [{"limit_name": name, "job_kinds": ["a"], "tenant_id": mine, "lock_key": key}]
    pass_time(conn, 601)
    assert poll(conn, "a")[0] == cooling


def test_job_without_a_key_cools_down_its_tenant(conn, limit):
    mine = make_tenant(conn)
    assert "lock_key" not in refuse(conn, None, tenant_id=mine)
    add(conn, 1, tenant_id=mine)
    other = add(conn, 1)
    assert poll(conn, "a")[0] == other


@pytest.mark.parametrize("scope", ["key", "tenant", "kind"])
def test_key_resumes_without_a_burst(conn, limit, scope):
    limit(max_rate_per_lock_key="10/m", burst_per_lock_key=8)
    add(conn, 8)
    if scope == "key":
        cool_down_key(conn, claim_one(conn, "a"), delay="10 minutes")
    else:
        cool_down(conn, claim_one(conn, "a"), delay="10 minutes", per_tenant=scope == "tenant")
    assert claim(conn, "a") == []
    pass_time(conn, 600.1)
    assert len(claim(conn, "a", limit=9)) == 1


def test_timers_work_for_a_bound_login_under_an_old_snapshot(conn, connect, limit):
    limit(max_rate_per_lock_key="1/h")
    mine, theirs = make_tenant(conn), make_tenant(conn)
    line = add(conn, 3, tenant_id=mine)
    add(conn, 3, tenant_id=theirs)
    bind_to_tenant(conn, "test_mdm_worker", mine)
    worker = connect(role="mdm_worker")
    with old_snapshot(connect()):
        assert poll(worker, "a")[0] == line[:1]
        survey(conn, every_line=True)
        pass_time(conn, poll(worker, "a")[1]["a"]["claim_in"] + 0.1)
        assert poll(worker, "a")[0] == line[1:2]
        assert cool_down_key(worker, job(conn, line[1]))["lock_key"] == "k"


def test_maintenance_keeps_what_still_limits_a_key(conn, limit):
    def maintain():
        conn.execute("select mdm._drop_full_buckets(99), mdm._drop_cool_downs(99)")
        return value(conn, "select count(*) from mdm.aa_job_bucket")

    limit(max_rate_per_lock_key="1/h", burst_per_lock_key=3)
    add(conn, 3, "empty")
    claim(conn, "a", limit=3)
    refuse(conn, delay="3 hours")
    pass_time(conn, 2 * HOUR)
    assert maintain() == 1
    add(conn, 1)
    assert claim(conn, "a") == []
    pass_time(conn, 9 * HOUR)
    assert maintain() == 0
    assert not value(conn, "select has_cool_downs from mdm.aa_job_kind where job_kind = 'a'")


@pytest.mark.parametrize("bad", [{"max_rate_per_lock_key": "0/s"}, {"burst_per_lock_key": 0}])
def test_invalid_setting_is_refused_by_name(limit, bad):
    with refused("MJ005", match=next(iter(bad))):
        limit(**bad)


class TestRepeatedRefusals:
    """Only the jobs of the same key show whether a job is to blame."""

    def refuse_again(self, conn, job_id):
        pass_time(conn, 61)
        make_due(conn, job_id)
        claimed = claim_one(conn, "a")
        assert claimed["id"] == job_id
        cool_down_key(conn, claimed)
        [refusal] = rows(conn, "select strikes, stands_aside from mdm.aa_job_refusal where job_id = %s", job_id)
        return refusal["strikes"], refusal["stands_aside"]

    def get_through(self, conn, key):
        pass_time(conn, 61)
        other = enqueue(conn, "a", lock_key=key, priority=0)
        claimed = claim_one(conn, "a")
        assert claimed["id"] == other
        finish(conn, claimed)

    @pytest.mark.parametrize(("key", "strikes"), [("k", 1), ("other", 0), (None, 0)])
    def test_job_gets_a_strike_if_its_own_key_lets_others_through(self, conn, limit, key, strikes):
        [culprit] = add(conn, 1)
        self.refuse_again(conn, culprit)
        self.get_through(conn, key)
        assert self.refuse_again(conn, culprit) == (strikes, False)

    def test_job_does_not_stand_aside_for_other_keys(self, conn, limit):
        [culprit] = add(conn, 1, priority=1)
        add(conn, 1, "other")
        self.refuse_again(conn, culprit)
        assert self.refuse_again(conn, culprit) == (0, False)

    def test_job_stands_aside_until_its_own_key_lets_another_through(self, conn, limit):
        make_kind(conn, "a", max_running_per_lock_key=1)
        [culprit], [waiting] = add(conn, 1, priority=1), add(conn, 1)
        self.refuse_again(conn, culprit)
        pass_time(conn, 61)
        cool_down_key(conn, claim_one(conn, "a", limit=9))
        assert value(conn, "select stands_aside from mdm.aa_job_refusal")
        assert poll(conn, "a")[1]["a"]["claim_in"] == pytest.approx(60, abs=10)  # the waiting job has a timer

        self.get_through(conn, "other")
        assert value(conn, "select mdm._end_standing_aside()") == 0
        claimed = claim_one(conn, "a")
        assert claimed["id"] == waiting
        finish(conn, claimed)
        assert value(conn, "select mdm._end_standing_aside()") == 1
