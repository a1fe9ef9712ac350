"""What a claim costs in pages when the table is full of jobs that it does not want."""

import re
from collections.abc import Callable
from typing import Any, LiteralString

import pytest

from factories.floors import floors, survey
from factories.jobs import age, call, claim, claim_one, enqueue, fail, finish, make_kind, value
from factories.limits import share_limit
from factories.waits import start_parent, wait
from planner.life import KIND, TENANTS, TWIN
from planner.loads import FOREIGN, analyze, fill, fill_waits, isolate_tenants
from planner.plans import NEITHER_SWEEP_NOR_SURVEY, Connection, Open, buffers, watching

ROWS = 200_000
NOT_DUE_PRIORITIES = 20
HORIZON = 4  # pages: an empty claim and its sweep each look for the last survey
THROTTLED = TENANTS[-2]
CLAIM: LiteralString = "select * from mdm.claim_job('w', %s::text[], %s::uuid[], %s)"


def cost(conn: Connection, kinds: list[str], tenants: list[str] | None = None, limit: int = 1) -> int:
    """Return the pages that a claim touches; what it does is undone. The second of two: the first loads catalogs."""
    touched = []
    for _ in range(2):
        with conn.transaction(force_rollback=True):
            conn.execute(NEITHER_SWEEP_NOR_SURVEY)
            touched.append(buffers(conn, CLAIM, kinds, tenants, limit))
    return touched[-1]


VIEWS: tuple[LiteralString, ...] = (
    "select * from mdm.v_job_dlq",
    "select * from mdm.v_job_running",
    "select * from mdm.v_job_stale",
)


OTHERS: LiteralString = """
    insert into mdm.aa_audit_log (action, object_type) select 'job_enqueued', 'other' from generate_series(1, 50000)
"""
# as if 14 of them had ended each second of the last hour
ENDED: LiteralString = """
    with ended as (
      insert into mdm.aa_job (job_kind, priority, max_attempts, status, attempts, completed_at)
      select 'planned', 1, 1, (array['done', 'dlq'])[g % 2 + 1]::mdm.job_status, 1,
        clock_timestamp() - g * interval '72 ms'
      from generate_series(50000, 1, -1) g
      returning id, status, completed_at)
    insert into mdm.aa_audit_log (occurred_at, action, object_type, object_id)
    select e.completed_at, ('job_' || e.status)::mdm.audit_action, 'job', e.id::text from ended e order by e.id
"""

# two audit rows a job, of 4,000 jobs a day for 30 days, in the order of time; each thousandth job is there, some wait
HISTORY: LiteralString = """
    with life as (
      select g as id, clock_timestamp() - (120000 - g) * interval '21.6 s' as born, g % 20000 <> 0 as ended
      from generate_series(1, 120000) g),
    job as (
      insert into mdm.aa_job (id, job_kind, priority, max_attempts, status, created_at, completed_at)
      overriding system value
      select l.id, 'planned', 1, 1, case when l.ended then 'done' else 'pending' end::mdm.job_status, l.born,
        case when l.ended then l.born + interval '1 s' end
      from life l
      where l.id % 1000 = 0)
    insert into mdm.aa_audit_log (occurred_at, action, object_type, object_id)
    select l.born + n * interval '1 s', (array['job_enqueued', 'job_done'])[n + 1]::mdm.audit_action, 'job', l.id::text
    from life l, generate_series(0, l.ended::int) n
    order by l.id, n
"""


@pytest.fixture(scope="module")
def huge(make_module_database: Callable[[], Open]) -> Connection:
    """520,000 jobs: of another kind that goes first, of ours but not due, of 998 tenants and of a throttled one."""
    conn = make_module_database()()
    fill(conn, "foreign", ROWS)
    fill(conn, "not-due", ROWS, priority=f"g % {NOT_DUE_PRIORITIES}")
    fill(conn, "tenants", ROWS // 2, kind=TWIN)
    fill(conn, "not-due", ROWS // 10, tenant=f"'{THROTTLED}'", priority=f"g % {NOT_DUE_PRIORITIES}")
    conn.execute("vacuum analyze mdm.aa_job")
    return conn


def test_views_of_few_jobs_do_not_see_the_others(make_database: Callable[[], Open]) -> None:
    """Many done jobs, three that run and three that are dead; the login is an administrator's."""
    connect = make_database()
    conn = connect()
    conn.execute(
        "insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at)"
        " select 'planned', 1, 1, 'done', clock_timestamp() from generate_series(1, 100000)"
    )
    for number in range(6):
        enqueue(conn, KIND)
        claimed = claim_one(conn, KIND)
        if number % 2:
            fail(conn, claimed, retryable=False)
        else:
            age(conn, claimed["id"])
    conn.execute("vacuum analyze mdm.aa_job")
    admin = connect(user="test_mdm_admin")
    for query in VIEWS:
        buffers(admin, query)  # loads catalogs
        assert buffers(admin, query) <= 100, query


def test_counts_fetch_no_row_that_they_do_not_count(huge: Connection) -> None:
    """The second of two calls: the first loads catalogs."""

    def pages(query: LiteralString, *parameters: Any) -> int:
        return [buffers(huge, query, *parameters) for _ in range(2)][-1]

    def counting(kind: str, place: str) -> int:
        return pages("select mdm.count_jobs(%s, %s)", kind, place)

    kinds = (KIND, TWIN, FOREIGN)
    with huge.transaction(force_rollback=True):
        isolate_tenants(huge)  # the policy has to fetch every row that is counted
        assert counting(FOREIGN, "later") < counting(FOREIGN, "due") / 2, "an index scan finds that there is none"
        assert counting(KIND, "due") < counting(KIND, "later") / 2
    counted = sum(counting(kind, place) for kind in kinds for place in ("due", "restless"))
    assert pages("select * from mdm.v_job_health") < counted + 1000, "it shows neither the later nor the done ones"


def test_invariant_check_costs_the_same_in_a_large_table(make_database: Callable[[], Open]) -> None:
    """50,000 done and dead jobs of this hour with their audit rows, and as many pending ones."""
    conn = make_database()()
    conn.execute("alter table mdm.aa_audit_log set (autovacuum_enabled = off)")
    conn.execute(OTHERS)
    fill(conn, "foreign", 50_000)
    conn.execute(ENDED)
    conn.execute("vacuum analyze mdm.aa_job")
    pages = []
    for _ in range(3):  # the first loads catalogs
        conn.execute("update mdm.aa_job_upkeep set next_at = clock_timestamp()")
        with watching(conn, "aa_audit_log") as watch:
            pages.append(buffers(conn, "select mdm.watch_invariants()"))
        assert watch.indexes == {"aa_audit_log_pkey"}
    whole = buffers(conn, "select * from mdm.check_job_invariants()")
    assert max(pages[1:]) < 1_500 < whole / 2


def test_job_history_reads_only_the_audit_rows_of_its_time_span(make_database: Callable[[], Open]) -> None:
    """Also in a session of a login that is no superuser, and where the planner believes that the audit is small."""
    connect = make_database()
    conn = connect()
    conn.execute("alter table mdm.aa_audit_log set (autovacuum_enabled = off)")
    conn.execute(HISTORY)
    conn.execute("vacuum mdm.aa_audit_log")
    table = value(conn, "select pg_relation_size('mdm.aa_audit_log') / current_setting('block_size')::int")
    stretch = 128  # pages that the index knows together
    admin = connect(user="test_mdm_admin")

    def pages(reader: Connection, job_id: int) -> int:
        return buffers(reader, "select * from mdm.v_job_history where job_id = %s", job_id)

    pages(admin, 1000)  # loads catalogs
    for job_id in (1_000, 39_000, 116_000, 119_000):
        assert pages(admin, job_id) <= 3 * stretch < table / 8, job_id
    waiting = [pages(admin, job_id) for job_id in (60_000, 100_000, 120_000)]
    assert waiting[1] <= table / 6 + 3 * stretch
    assert waiting[2] <= 3 * stretch < waiting[1] < waiting[0] <= table / 2 + 3 * stretch

    with watching(conn, "aa_audit_log") as watch:
        pages(conn, 39_000)
    assert watch.indexes == {"bitmap ix_aa_audit_log_occurred_at"}
    assert not watch.jit


def test_jobs_that_wait_for_a_lock_key_cost_claims_nothing(make_database: Callable[[], Open]) -> None:
    conn = make_database()()
    conn.execute("select mdm.enqueue_job('planned', p_lock_key => 'a') from generate_series(1, 20000)")
    while not conn.execute("select 1 from mdm.aa_job where due_at is not null having count(*) = 19999").fetchone():
        claim(conn, KIND)
    conn.execute("vacuum analyze mdm.aa_job")
    enqueue(conn, KIND)
    assert cost(conn, [KIND]) <= 60


COOL_DOWNS: LiteralString = """
    insert into mdm.aa_job_cool_down (limit_name, per_tenant, tenant_id, started_at, ends_at, reason, job_kind, job_id)
    select n, true, t, now(), now() + interval '1 hour', '', 'planned', 0
    from unnest(%s::text[]) n, unnest(%s::uuid[]) t
"""


@pytest.mark.parametrize("analyzed", [False, True])
def test_member_pays_nothing_for_other_limits_and_other_tenants_cool_downs(
    make_database: Callable[[], Open], analyzed: bool
) -> None:
    connect = make_database()
    conn = connect()
    share_limit(conn, "api", KIND, TWIN, max_running=50, max_running_per_tenant=5, max_rate_per_tenant="100/s")
    conn.execute(COOL_DOWNS, (["api"], TENANTS[:1]))
    for tenant in TENANTS[-5:]:
        for kind in (KIND, TWIN):
            enqueue(conn, kind, tenant_id=tenant)
    usual = cost(conn, [KIND, TWIN], limit=10)
    names = [f"api_{number}" for number in range(100)]
    for name in names:
        share_limit(conn, name, f"{name}_a", f"{name}_b", max_running=5, max_rate="10/s")
    conn.execute(COOL_DOWNS, (["api", *names[:9]], TENANTS[1:-5]))
    if analyzed:
        conn.execute("vacuum analyze")
    for session in (conn, connect()):
        with session.transaction(force_rollback=True), watching(session) as watch:
            session.execute(NEITHER_SWEEP_NOR_SURVEY)
            assert len(claim(session, KIND, TWIN, limit=10)) == 10
        assert max(watch.of(table).read for table in ("aa_job_cool_down", "aa_job_shared_limit")) <= 50
        assert watch.of("aa_job_kind").read <= 250, "no statement reads all kinds more than once"
        assert cost(session, [KIND, TWIN], limit=10) <= 1.5 * usual


def test_fair_claims_look_at_a_few_tenants(make_database: Callable[[], Open]) -> None:
    """Of a thousand; and one tenant alone costs as much as in a kind that is not fair, but for one probe."""
    conn = make_database()()
    fill(conn, "tenants", 50_000)
    conn.execute("update mdm.aa_job set turn_of = tenant_id")
    conn.execute("vacuum analyze mdm.aa_job")
    usual = cost(conn, [KIND])
    call(conn, "set_job_kind", job_kind=KIND, settings={"fair": True})
    assert cost(conn, [KIND]) <= usual + 30
    assert cost(conn, [KIND], limit=10) <= usual + 10 * 50
    conn.execute("truncate mdm.aa_job")
    fill(conn, "tenants", 50_000, tenant=f"'{TENANTS[1]}'")
    conn.execute("update mdm.aa_job set turn_of = tenant_id")
    conn.execute("vacuum analyze mdm.aa_job")
    assert cost(conn, [KIND]) <= usual + 30


@pytest.fixture
def undone(huge: Connection) -> Any:
    with huge.transaction(force_rollback=True):
        yield huge


def test_empty_claim_costs_one_probe_per_priority(huge: Connection) -> None:
    standing_aside = 2  # a sweep looks for refused jobs whose delay can end
    suspects = 2  # and for jobs that were postponed after crashes
    assert cost(huge, [KIND]) <= 20 + standing_aside + suspects + HORIZON + 5 * NOT_DUE_PRIORITIES
    assert cost(huge, [KIND], [THROTTLED]) <= 20 + HORIZON + 5 * NOT_DUE_PRIORITIES
    assert cost(huge, ["cleanup_jobs"]) <= 20 + HORIZON


def test_claim_of_the_only_due_job_does_not_read_other_jobs(undone: Connection) -> None:
    enqueue(undone, KIND)
    assert cost(undone, [KIND]) <= 50 + 5 * NOT_DUE_PRIORITIES
    enqueue(undone, "cleanup_jobs")
    assert cost(undone, ["cleanup_jobs"]) <= 50
    enqueue(undone, KIND, tenant_id=THROTTLED)
    assert cost(undone, [KIND], [THROTTLED]) <= 50 + 5 * NOT_DUE_PRIORITIES


def test_claim_for_one_tenant_does_not_read_jobs_of_other_tenants(undone: Connection) -> None:
    idle = TENANTS[-1]
    assert cost(undone, [TWIN], [idle]) <= 20 + HORIZON
    assert cost(undone, [TWIN, KIND, FOREIGN], [idle]) <= 30 + HORIZON
    enqueue(undone, TWIN, tenant_id=idle)
    assert cost(undone, [TWIN], [idle]) <= 50
    assert cost(undone, [TWIN], TENANTS[:1]) <= 50
    assert cost(undone, [TWIN], [*TENANTS[:10], idle], limit=10) <= 20 * 10 + 25 * 11


def test_claim_cost_is_proportional_to_the_batch_size(huge: Connection) -> None:
    one, many = cost(huge, [TWIN]), cost(huge, [TWIN], limit=500)
    assert one <= 50
    assert many <= one + 500 * 25


def test_claim_cost_over_several_lanes_is_proportional_to_the_batch_size(huge: Connection) -> None:
    assert cost(huge, [TWIN, FOREIGN, KIND], limit=10) <= 400


LIFE: LiteralString = """
    do $$
    declare
      v_ids bigint[];
      v_leases bigint[];
    begin
      for i in 1 .. 40 loop
        select array_agg(c.id), array_agg(c.lease_no)
        into v_ids, v_leases
        from mdm.claim_job('w', array['planned'], null, 500) c;
        perform mdm.extend_jobs(v_ids, v_leases);
        perform mdm.finish_jobs(v_ids, v_leases);
        commit;
      end loop;
    end $$
"""


def test_floor_keeps_claims_cheap_under_an_old_snapshot(
    make_database: Callable[[], Open],
) -> None:
    """20,000 jobs go through while somebody holds a snapshot: dead index entries pile up at the low end."""
    connect = make_database()
    conn, holder = connect(), connect()
    fill(conn, "tenants", 20_000, tenant="null", priority="100")
    before = cost(conn, [KIND])
    holder.execute("begin isolation level repeatable read")
    holder.execute("select count(*) from mdm.aa_job")
    conn.execute(LIFE)
    enqueue(conn, KIND)
    survey(conn)
    floored = cost(conn, [KIND])
    conn.execute("delete from mdm.aa_job_survey")
    exact = cost(conn, [KIND])
    end = cost_of_finish(conn)

    holder.execute("rollback")
    conn.execute("vacuum mdm.aa_job")
    after = cost(conn, [KIND])

    assert floored <= before + 40
    assert exact > 10 * floored, "the snapshot made no bloat: this tests nothing"
    assert exact <= 20_000 // 10
    assert after <= before + 20
    assert end <= 60


def cost_of_finish(conn: Connection) -> int:
    """Return the pages that finish_job touches; the index of running jobs is full of dead entries."""
    with conn.transaction(force_rollback=True):
        one, two = (claim_one_new(conn) for _ in range(2))
        finish(conn, one)  # loads catalogs
        return buffers(conn, "select mdm.finish_job(%s, %s)", two["id"], two["lease_no"])


def claim_one_new(conn: Connection) -> dict[str, Any]:
    enqueue(conn, KIND)
    return claim_one(conn, KIND)


def test_claim_scans_instead_of_probing_beyond_a_thousand_priorities(make_database: Callable[[], Open]) -> None:
    conn = make_database()()
    conn.execute(
        "insert into mdm.aa_job (job_kind, tenant_id, priority, max_attempts, available_at)"
        " select %s, %s, n, 1, '2100-01-01' from generate_series(1, 50000) n",
        (KIND, TENANTS[0]),
    )
    assert cost(conn, [KIND]) <= 6000
    assert cost(conn, [KIND], TENANTS[:1]) <= 6000


@pytest.mark.parametrize("analyzed", [False, True])
def test_strict_order_does_not_read_the_backlog_of_a_key(make_database: Callable[[], Open], analyzed: bool) -> None:
    """50,000 parked jobs in two kinds, of which only one is strict; the newest is the most urgent."""
    conn = make_database()()
    make_kind(conn, KIND, strict_order=True)
    enqueue(conn, KIND, lock_key="hot")
    first = claim_one(conn, KIND)
    conn.execute(
        """insert into mdm.aa_job (job_kind, priority, max_attempts, lock_key, available_at, due_at, limited_by)
           select (%s::text[])[g %% 2 + 1], -g / 10000, 5, 'hot', 'infinity', now(), mdm._key_limit(null, 'hot')
           from generate_series(0, 49999) g""",
        ([KIND, TWIN],),
    )
    if analyzed:
        conn.execute("vacuum analyze mdm.aa_job")
    fail(conn, first, retryable=False)
    assert cost(conn, [KIND, TWIN]) <= 200
    call(conn, "discard_job", job_id=first["id"])
    for _ in range(3):
        assert cost(conn, [KIND, TWIN]) <= 600
        running = claim_one(conn, KIND, TWIN)
        pages = buffers(conn, "select mdm.finish_job(%s, %s)", running["id"], running["lease_no"])
    assert running["id"] == first["id"] + 3
    assert pages <= 300


def costs_of_a_wait(conn: Connection) -> dict[str, int]:
    """Return the pages of each call that ends a wait for one child. The second of two: the first loads catalogs."""
    finish_job, resolve_waits = "select mdm.finish_job(%s, %s)", "select * from mdm.resolve_waits()"
    for _ in range(2):
        plain = claim_one_new(conn)
        found = {"finish_job": buffers(conn, finish_job, plain["id"], plain["lease_no"])}
        wait(conn, start_parent(conn, TWIN), {"job_kind": KIND}, timeout="1 hour")
        found["resolve_waits, idle"] = buffers(conn, resolve_waits)
        child = claim_one(conn, KIND)
        found["finish_job, awaited"] = buffers(conn, finish_job, child["id"], child["lease_no"])
        found["resolve_waits"] = buffers(conn, resolve_waits)
        finish(conn, claim_one(conn, TWIN))
    return found


def test_open_waits_cost_finish_job_and_resolve_waits_nothing(make_database: Callable[[], Open]) -> None:
    """20,000 of them add only a level or two to each index, with plans from before and with new ones."""
    connect = make_database()
    conn = connect()
    alone = costs_of_a_wait(conn)
    fill_waits(conn, 20_000)
    cached = costs_of_a_wait(conn)
    analyze(conn)
    for beside in (cached, costs_of_a_wait(connect())):
        assert {name: (alone[name], pages) for name, pages in beside.items() if pages > alone[name] + 30} == {}


def test_without_an_old_snapshot_only_busy_kinds_get_floors(make_database: Callable[[], Open]) -> None:
    conn = make_database()()
    conn.execute("alter table mdm.aa_job set (autovacuum_enabled = off)")
    fill(conn, "foreign", 21_000)
    conn.execute("delete from mdm.aa_job")
    for kind, pause in ((KIND, "10 ms"), (TWIN, "10 s")):
        conn.execute(
            """insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at)
               select %s, 1, 1, 'done', now() - g * %s::interval from generate_series(1, 100) g""",
            [kind, pause],
        )
    conn.execute("select pg_stat_force_next_flush()")
    survey(conn)
    assert floors(conn) == {f"kind {KIND}"}


def test_many_violations_are_not_compared_with_each_other(make_database: Callable[[], Open]) -> None:
    conn = make_database()()
    fill(conn, "foreign", 500)
    conn.execute("update mdm.aa_job set attempts = max_attempts")
    with watching(conn) as watch:
        found = conn.execute("select * from mdm.check_job_invariants() where violations > 0").fetchall()
    assert found == [("pending_without_attempts_left", 500, "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    [plan] = [plan for plan in watch.plans if "CTE violation" in plan]
    assert max(map(int, re.findall(r'"Actual Loops": (\d+)', plan))) < 500
