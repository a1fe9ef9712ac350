"""Claims and maintenance cost the same, however many lock keys or tenants have a bucket that does not concern them."""

import json

import pytest

from factories.jobs import call, claim, enqueue, make_kind, value
from factories.limits import parked, pass_time
from installed import bind_to_tenant
from planner.life import KIND, TENANTS
from planner.plans import NEITHER_SWEEP_NOR_SURVEY, buffers

MANY = 600
OWN = TENANTS[-1]
RATES = {"key": "max_rate_per_lock_key", "tenant": "max_rate_per_tenant"}
COOL_DOWNS = {
    "key": "select mdm.start_lock_key_cool_down(id, lease_no, '1 hour') from mdm.aa_job where status = 'running'",
    "tenant": "select mdm.start_cool_down(id, lease_no, '1 hour', p_per_tenant => true) from mdm.aa_job"
    " where status = 'running'",
}
FINISH = "select mdm.finish_jobs(array_agg(id), array_agg(lease_no)) from mdm.aa_job where status = 'running'"
CANCEL = "select mdm.cancel_job(id) from mdm.aa_job where status = 'pending'"
# As a claim leaves them under a rate of one a day, this many hours ago.
DAILY_BUCKETS = """
    insert into mdm.aa_job_bucket (name, job_kind, tenant_id, spare, tokens, tokens_at)
    select mdm._tenant_limit(t.id, case %(scope)s when 'key' then %(kind)s || ' k' else %(kind)s end), %(kind)s, t.id,
      0, 0, now() - make_interval(hours => %(hours)s)
    from (select gen_random_uuid() from generate_series(1, %(count)s)) t (id)
"""

pytestmark = pytest.mark.parametrize("scope", RATES)


def add_jobs(conn, scope, tenants):
    """Enqueue a job for each tenant, or for as many lock keys of the first."""
    conn.execute(
        """select mdm.enqueue_job(%(kind)s, p_tenant_id => case %(scope)s when 'key' then %(first)s::uuid else id end,
             p_lock_key => case %(scope)s when 'key' then id::text end)
           from unnest(%(tenants)s::uuid[]) id""",
        {"kind": KIND, "scope": scope, "tenants": tenants, "first": tenants[0]},
    )


def poll(worker, **options):
    """Claim until the queue no longer asks for another claim at once. Returns the last claim_in."""
    for _ in range(50):
        with worker.transaction():
            claim(worker, KIND, limit=10_000, floor={}, **options)
            claim_in = json.loads(value(worker, "select current_setting('mdm.claim_rates')"))[KIND]["claim_in"]
        if claim_in != 0:
            return claim_in
    raise AssertionError("the claims never come to rest")


def leave_timers(conn, scope, tenants):
    """Leave a parked job and its timer for each tenant or key."""
    for _ in range(2):
        add_jobs(conn, scope, tenants)
        poll(conn)
        conn.execute(FINISH)


def idle_cost(conn, worker, tenant_ids=None):
    """Return the pages that an empty claim touches. The second of two: the first loads catalogs."""
    conn.execute("vacuum")
    touched = []
    for _ in range(2):
        with worker.transaction(force_rollback=True):
            worker.execute(NEITHER_SWEEP_NOR_SURVEY)
            query = "select * from mdm.claim_job('w', %s::text[], %s::uuid[], 1, '{}')"
            touched.append(buffers(worker, query, [KIND], tenant_ids))
    return touched[-1]


@pytest.mark.parametrize("remedy", ["end the cool-downs", "cancel the jobs"])
def test_claim_does_not_read_the_timers_that_no_job_waits_for(make_database, scope, remedy):
    conn = make_database()()
    add_jobs(conn, scope, TENANTS[:MANY])
    claim(conn, KIND, limit=MANY)
    conn.execute(COOL_DOWNS[scope])
    conn.execute("update mdm.aa_job set available_at = now()")
    assert poll(conn) > 3000
    assert len(parked(conn)) == MANY
    during = idle_cost(conn, conn)

    if remedy == "cancel the jobs":
        conn.execute(CANCEL)
    else:
        call(conn, "end_cool_down", name=KIND)
        while value(conn, "select count(*) from mdm.aa_job where status = 'pending'"):
            claim(conn, KIND, limit=MANY)
        conn.execute(FINISH)
    assert poll(conn) is None
    assert idle_cost(conn, conn) <= during


@pytest.mark.parametrize("timers", ["running", "ended"])
@pytest.mark.parametrize("is_bound", [False, True])
def test_claim_for_one_tenant_neither_reads_nor_clears_the_timers_of_others(make_database, scope, is_bound, timers):
    connect = make_database()
    conn = connect()
    make_kind(conn, KIND, **{RATES[scope]: "1/h"})
    if is_bound:
        bind_to_tenant(conn, "test_mdm_worker", OWN)
    worker = connect(user="test_mdm_worker")
    tenant_ids = None if is_bound else [OWN]
    leave_timers(conn, scope, [OWN])
    alone = idle_cost(conn, worker, tenant_ids)

    leave_timers(conn, scope, TENANTS[:MANY])
    earlier = "30 minutes" if timers == "running" else "2 hours"
    conn.execute("update mdm.aa_job_bucket set wake_at = wake_at - %s::interval where tenant_id <> %s", [earlier, OWN])
    assert 3000 < poll(worker, tenant_ids=tenant_ids) <= 3601
    assert idle_cost(conn, worker, tenant_ids) <= alone + 15  # the indexes have grown a level
    assert value(conn, "select count(wake_at) from mdm.aa_job_bucket") == MANY + 1


def test_maintenance_does_not_read_the_buckets_that_it_keeps(make_database, scope):
    conn = make_database()()
    make_kind(conn, KIND, **{RATES[scope]: "1/d"})

    def add_buckets(count, hours):
        conn.execute(DAILY_BUCKETS, {"scope": scope, "kind": KIND, "count": count, "hours": hours})
        conn.execute("vacuum analyze mdm.aa_job_bucket")

    def round_cost():
        return min(buffers(conn, "select mdm.cleanup_step()") for _ in range(3))

    add_buckets(200, hours=2)
    few = round_cost()
    add_buckets(50_000, hours=3)
    assert round_cost() <= few + 50

    add_buckets(6000, hours=25)
    conn.execute("call mdm.cleanup_jobs()")
    assert value(conn, "select count(*) from mdm.aa_job_bucket") == 50_200


def test_slow_buckets_do_not_keep_the_full_ones_of_another_scope(conn, scope):
    [fast] = set(RATES) - {scope}
    make_kind(conn, KIND, **{RATES[scope]: "1/d", RATES[fast]: "1/s"})
    conn.execute(DAILY_BUCKETS, {"scope": scope, "kind": KIND, "count": 200, "hours": 3})
    enqueue(conn, KIND, lock_key="a")
    claim(conn, KIND)
    pass_time(conn, 3700)
    assert value(conn, "select mdm._drop_full_buckets(1000)") == 1


def test_blocked_tenants_do_not_keep_the_full_buckets_of_others(conn, scope):
    make_kind(conn, KIND, **dict.fromkeys(RATES.values(), "1/s"))
    conn.execute(DAILY_BUCKETS, {"scope": "tenant", "kind": KIND, "count": 200, "hours": 3})
    blocked = json.dumps({"rate_limit": {KIND: {"rps": 0, "burst": 1}}})
    conn.execute("insert into mdm.aa_tenant (id, metadata) select tenant_id, %s from mdm.aa_job_bucket", [blocked])
    conn.execute(DAILY_BUCKETS, {"scope": scope, "kind": KIND, "count": 5, "hours": 2})
    assert value(conn, "select mdm._drop_full_buckets(1000)") == 5
