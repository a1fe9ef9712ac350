"""Lock keys and limits between sessions: never more than allowed, never out of order, and no job left parked."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from random import Random
from threading import Event
from typing import Any, LiteralString

import psycopg
import pytest
from psycopg import IsolationLevel

from factories.jobs import (
    KIND,
    age,
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    fail,
    finish,
    ids,
    make_kind,
    make_tenant,
    recover,
    release,
    rows,
    statuses,
    value,
    violations,
)
from factories.limits import ENDS, parked, share_limit
from runnerkit import eventually
from sessions import Connection, assert_running, background, result

Session = Callable[..., Connection]
OTHER = "index_sync"
CLAIMERS = 8
# What runs at one moment, by lock key, by kind, by tenant and kind.
LOOK: LiteralString = """
    select max(r.jobs) filter (where r.what = 'key'), max(r.jobs) filter (where r.what = 'kind'),
      max(r.jobs) filter (where r.what = 'tenant')
    from (
      select 'key' as what, count(*) as jobs from mdm.aa_job where status = 'running' and lock_key is not null
      group by tenant_id, lock_key
      union all
      select 'kind', count(*) from mdm.aa_job where status = 'running' and job_kind = 'index_sync'
      union all
      select 'tenant', count(*) from mdm.aa_job where status = 'running' and job_kind = 'reindex' group by tenant_id) r
"""


def work(conn: Connection, over: Event, seed: int, kinds: tuple[str, ...] = (KIND, OTHER)) -> None:
    """Claim and end jobs in every way, also in transactions that are rolled back."""
    random = Random(seed)
    while not over.is_set():
        with conn.transaction(force_rollback=random.random() < 0.05):
            batch = claim(conn, *kinds, limit=random.choice((1, 1, 2, 20)))
        for claimed in batch:
            try:
                dice = random.random()
                if dice < 0.4:
                    finish(conn, claimed)
                elif dice < 0.6:  # with what has ended already
                    call(conn, "finish_jobs", job_ids=ids(batch), lease_nos=[row["lease_no"] for row in batch])
                elif dice < 0.65:
                    leases = {"job_ids": ids(batch), "lease_nos": [row["lease_no"] for row in batch]}
                    call(conn, "fail_jobs", **leases, errors=None, retry_afters=["0 s"] * len(batch))
                elif dice < 0.75:
                    fail(conn, claimed, retry_after="0 s")
                elif dice < 0.85:
                    release(conn, claimed)
                elif dice < 0.9:
                    call(conn, "stop_job", job_id=claimed["id"])
                    call(conn, "replay_job", job_id=claimed["id"])
                elif dice < 0.92:  # also what the others have claimed, who find that their lease is lost
                    call(conn, "release_claims", worker_id=claimed["claimed_by"])
                elif dice < 0.95:
                    call(conn, "stop_jobs", filter={"job_kind": KIND}, limit=2, dry_run=False)
                    finish(conn, claimed)
                else:  # forgotten, as by a runner that was killed
                    age(conn, claimed["id"])
                    recover(conn)
            except psycopg.Error as error:
                if error.sqlstate not in ("MJ001", "MJ002", "MJ004"):
                    raise


@pytest.mark.slow
def test_limits_always_hold_and_every_job_runs(conn: Connection, session: Session) -> None:
    make_kind(conn, KIND, max_running_per_tenant=2, max_attempts=1000)
    make_kind(conn, OTHER, max_running=3, max_attempts=1000)
    tenants = [make_tenant(conn) for _ in range(3)]
    for n in range(600):
        kind = (KIND, OTHER)[n % 2]
        enqueue(conn, kind, tenant_id=tenants[n % 3], lock_key=f"k{n % 7}" if n % 5 else None, priority=n % 2)
    over = Event()
    workers = [background(work, session(), over, seed) for seed in range(CLAIMERS)]
    looks, most = 0, [0, 0, 0]

    def all_ended() -> bool:
        nonlocal looks, most
        for _ in range(50):
            [found] = conn.execute(LOOK).fetchall()
            most = [max(a, b or 0) for a, b in zip(most, found, strict=True)]
            looks += 1
        assert_running(workers)
        recover(conn)  # a recovery passes over what somebody else holds at that moment
        return not {"pending", "running"} & set(statuses(conn))

    try:
        eventually(all_ended, seconds=300, every=0)
    finally:
        over.set()
    for worker in workers:
        result(worker)
    assert most[0] == 1
    assert most[1] <= 3
    assert most[2] <= 2
    assert looks > 100
    assert violations(conn) == {}


@pytest.mark.slow
def test_shared_limit_holds_for_members_on_separate_workers(conn: Connection, session: Session) -> None:
    share_limit(conn, "provider", KIND, OTHER, max_running=4, max_running_per_tenant=2)
    tenants = [make_tenant(conn) for _ in range(3)]
    for kind in (KIND, OTHER):
        make_kind(conn, kind, max_attempts=1000)
        call(conn, "announce_runner", runner_id=kind, kinds=[kind])
    for n in range(200):
        enqueue(conn, (KIND, OTHER)[n % 2], tenant_id=tenants[n % 3], lock_key=None if n % 5 else "k")
    over = Event()
    served = [(KIND,), (OTHER,), (KIND, OTHER)] * 2
    workers = [background(work, session(), over, seed, kinds) for seed, kinds in enumerate(served)]
    seen = set()
    look: LiteralString = """
        select sum(t.jobs), max(t.jobs)
        from (select count(*) as jobs from mdm.aa_job where status = 'running' group by tenant_id) t"""

    def all_ended() -> bool:
        seen.update(conn.execute(look).fetchall()[0] for _ in range(50))
        assert_running(workers)
        recover(conn)
        return not {"pending", "running"} & set(statuses(conn))

    try:
        eventually(all_ended, seconds=300, every=0)
    finally:
        over.set()
    for worker in workers:
        result(worker)
    assert max(total or 0 for total, _ in seen) == 4
    assert max(of_tenant or 0 for _, of_tenant in seen) == 2
    assert violations(conn) == {}


def take(conn: Connection, over: Event) -> None:
    """Claim and finish."""
    while not over.is_set():
        for claimed in claim(conn, OTHER, limit=2):
            finish(conn, claimed)


@pytest.mark.slow
def test_limit_of_a_kind_holds_over_logins_that_see_one_tenant_each(conn: Connection, session: Session) -> None:
    make_kind(conn, OTHER, max_running=3)
    tenants = [make_tenant(conn) for _ in range(CLAIMERS - 1)]
    over = Event()
    workers = [background(take, session(), over)]
    logins = [f"test_limits_{place}" for place in range(len(tenants))]
    conn.execute("; ".join(f"create role {login} login in role mdm_worker" for login in logins).encode())
    try:
        for login, tenant in zip(logins, tenants, strict=True):
            conn.execute(
                "with p as (insert into mdm.aa_principal (name, role_name) values (%s, %s) returning id)"
                " insert into mdm.aa_principal_tenant select p.id, %s from p",
                (login, login, tenant),
            )
            for _ in range(60):
                enqueue(conn, OTHER, tenant_id=tenant)
            workers.append(background(take, session(user=login), over))
        looks, most = 0, 0
        while looks <= 100 or {"pending", "running"} & set(statuses(conn)):
            if looks <= 100:  # however fast the workers are, every sample is taken under load
                backlog = "select mdm.enqueue_job(%s, p_tenant_id => t) from generate_series(1, 20), unnest(%s) t"
                conn.execute(backlog, (OTHER, tenants))
            for _ in range(50):
                most = max(most, value(conn, "select count(*) from mdm.aa_job where status = 'running'"))
                looks += 1
            assert_running(workers)
        assert most == 3
        assert looks > 100
    finally:
        over.set()
        for worker in workers:
            result(worker)
        conn.execute(f"drop role {', '.join(logins)}".encode())


def test_two_claims_of_one_lock_key_take_one_job(conn: Connection, session: Session) -> None:
    first, second = enqueue(conn, lock_key="a"), enqueue(conn, lock_key="a")
    other = enqueue(conn, lock_key="b")
    one, two = session(), session(may_wait=False)
    with one.transaction():
        assert ids(claim(one)) == [first]
        assert ids(claim(two, limit=10)) == [other], "what somebody claims at this moment is left for later"
        assert parked(conn) == []
    assert claim(two) == []
    assert parked(conn) == [second]


def test_claim_does_not_overtake_a_job_of_its_lock_key_that_somebody_holds(conn: Connection, session: Session) -> None:
    """Another claim has locked the first row, and not yet its key."""
    first, second = enqueue(conn, lock_key="a"), enqueue(conn, lock_key="a")
    holder, claimer = session(), session(may_wait=False)
    with holder.transaction():
        holder.execute("select from mdm.aa_job where id = %s for update", (first,))
        assert claim(claimer, limit=10) == []
    assert ids(claim(claimer, limit=10)) == [first]
    finish(conn, rows(conn, "select id, lease_no from mdm.aa_job where id = %s", first)[0])
    assert ids(claim(claimer, limit=10)) == [second]


@pytest.mark.parametrize("how", ENDS)
def test_end_does_not_wait_for_a_claim_that_parks_the_next_job(conn, session, how):
    _, second = enqueue(conn, lock_key="a"), enqueue(conn, lock_key="a")
    running = claim_one(conn)
    claimer, ender = session(), session(may_wait=False)
    with claimer.transaction():
        assert claim(claimer) == []
        ENDS[how](ender, running)
    assert parked(conn) == [second]
    assert ids(claim(conn)) == [second]


@pytest.mark.parametrize("setting", ["max_running", "max_running_per_tenant"])
@pytest.mark.parametrize("how", ENDS)
def test_open_transaction_that_ended_a_job_keeps_only_that_slot(conn, session, how, setting):
    make_kind(conn, KIND, **{setting: 10})
    enqueue_many(conn, KIND, 2)
    first, second = claim(conn, limit=2)
    application, worker = session(), session(may_wait=False)
    with application.transaction():
        ENDS[how](application, first)
        finish(worker, second)
        enqueue_many(conn, KIND, 20)
        assert len(claim(worker, limit=20)) == 9
    assert len(claim(worker, limit=20)) == 1


def test_killed_claim_leaves_no_job_parked(conn: Connection, session: Session) -> None:
    first, second = enqueue(conn, lock_key="a"), enqueue(conn, lock_key="a")
    claimer = session(autocommit=False)
    assert ids(claim(claimer)) == [first]
    assert claim(claimer) == []
    conn.execute("select pg_terminate_backend(%s, 60000)", (claimer.info.backend_pid,))
    assert parked(conn) == []
    assert ids(claim(conn, limit=10)) == [first]
    assert parked(conn) == [second]


@pytest.mark.parametrize("level", [IsolationLevel.REPEATABLE_READ, IsolationLevel.SERIALIZABLE])
def test_transaction_with_an_older_snapshot_takes_nothing_that_is_limited(
    conn: Connection, session: Session, level: IsolationLevel
) -> None:
    enqueue(conn, lock_key="a")
    enqueue(conn, OTHER)
    free = enqueue(conn)
    make_kind(conn, OTHER, max_running=1)
    worker = session(autocommit=False)
    worker.isolation_level = level
    assert ids(claim(worker, KIND, OTHER, limit=10)) == [free]
    worker.commit()
    assert violations(conn) == {}


@pytest.mark.parametrize("limit", ["lock key", "max_running"])
def test_stricter_isolation_warns_when_it_skips_a_job(conn: Connection, session: Session, limit: str) -> None:
    worker = session()
    worker.execute("set default_transaction_isolation = 'repeatable read'")
    warnings: list[str] = []
    worker.add_notice_handler(lambda notice: warnings.append(f"{notice.message_primary}. {notice.message_hint}"))
    free = enqueue(conn)
    assert ids(claim(worker)) == [free]
    assert warnings == []
    make_kind(conn, OTHER, max_running=1 if limit == "max_running" else None)
    enqueue(conn, OTHER, lock_key="a" if limit == "lock key" else None)
    for _ in range(10):
        assert claim(worker, OTHER) == []
    assert 1 <= len(warnings) < 10
    assert warnings[0].startswith("a claim under REPEATABLE READ skips every job with a lock key or limit")
    assert "READ COMMITTED" in warnings[0]


def test_end_in_repeatable_read_leaves_the_next_to_a_claim(conn: Connection, session: Session) -> None:
    _, second = enqueue(conn, lock_key="a"), enqueue(conn, lock_key="a")
    running = claim_one(conn)
    handler = session(autocommit=False)
    handler.isolation_level = IsolationLevel.REPEATABLE_READ
    handler.execute("select count(*) from mdm.aa_job")  # the snapshot
    assert claim(conn) == []
    finish(handler, running)
    handler.commit()
    assert parked(conn) == [second]
    assert ids(claim(conn)) == [second]


def test_cancellation_of_a_waiting_job_blocks_no_end_and_leaves_the_next_to_a_claim(conn, session):
    _, second, third = (enqueue(conn, lock_key="a") for _ in range(3))
    running = claim_one(conn)
    assert claim(conn, limit=10) == []
    operator, worker = session(), session(may_wait=False)
    with operator.transaction():
        call(operator, "stop_job", job_id=second)
        finish(worker, running)
    assert parked(conn) == [third]
    assert ids(claim(conn)) == [third]


def test_end_skips_a_locked_next_job_and_leaves_it_to_a_claim(conn, session):
    _, second = enqueue(conn, lock_key="a"), enqueue(conn, lock_key="a")
    running = claim_one(conn)
    assert claim(conn) == []
    holder, worker = session(), session(may_wait=False)
    with holder.transaction():
        holder.execute("select from mdm.aa_job where id = %s for update", (second,))
        finish(worker, running)
    assert parked(conn) == [second]
    assert ids(claim(conn)) == [second]


def test_end_does_not_wait_for_a_producer_that_changes_the_next_job(conn: Connection, session: Session) -> None:
    enqueue(conn, lock_key="a")
    second = enqueue(conn, lock_key="a", idempotency_key="k")
    running = claim_one(conn)
    assert claim(conn) == []
    producer, worker = session(), session(may_wait=False)
    with producer.transaction():
        enqueue(producer, payload={"n": 2}, idempotency_key="k", on_conflict="update")
        finish(worker, running)
        assert claim(worker, limit=10) == []
    [claimed] = claim(worker, limit=10)
    assert (claimed["id"], claimed["payload"]) == (second, {"n": 2})


def test_producer_that_holds_a_job_holds_up_no_other_lock_key(conn: Connection, session: Session) -> None:
    make_kind(conn, KIND, max_running_per_tenant=2)
    for n in range(6):
        enqueue(conn, lock_key=f"k{n}", idempotency_key=f"i{n}")
    running = claim(conn, limit=10)
    assert claim(conn, limit=10) == []
    producer, worker = session(), session(may_wait=False)
    with producer.transaction():
        enqueue(producer, idempotency_key="i2", on_conflict="update")
        for claimed in running:
            finish(worker, claimed)
        assert len(claim(worker, limit=10)) >= 1
    assert len(claim(worker, limit=10)) <= 1
    assert violations(conn) == {}


@pytest.mark.parametrize("setting", ["max_running", "max_running_per_tenant"])
def test_two_claims_share_the_slots_of_a_limit(conn: Connection, session: Session, setting: str) -> None:
    make_kind(conn, KIND, **{setting: 3})
    enqueue_many(conn, KIND, 10)
    one, two = session(), session(may_wait=False)
    with one.transaction():
        assert len(claim(one, limit=2)) == 2
        assert claim(two, limit=10) == []
    assert len(claim(two, limit=10)) == 1


def test_claim_that_is_busy_with_other_kinds_does_not_lock_a_kind_with_max_running(conn, session):
    make_kind(conn, OTHER, max_running=1)
    urgent, capped = enqueue(conn, priority=1), enqueue(conn, OTHER)
    busy, idle = session(), session(may_wait=False)
    with busy.transaction():
        assert ids(claim(busy, KIND, OTHER)) == [urgent]
        assert ids(claim(idle, OTHER)) == [capped]


def old_call(conn: Connection, *arguments: Any) -> int:
    """Call enqueue_job as producers did before there were lock keys."""
    row = conn.execute(b"select mdm.enqueue_job(%s, %s, %s, %s, %s, %s, %s, %s, %s, %s)", arguments).fetchone()
    assert row is not None
    return int(row[0])


def test_enqueue_job_is_called_as_before(conn: Connection) -> None:
    job_id = old_call(conn, KIND, "{}", None, None, "ignore", None, None, None, None, None)
    assert ids(claim(conn)) == [job_id]


def test_job_that_commits_between_two_rounds_of_a_claim_does_not_share_its_key(fresh_dsn: str, connect: Any) -> None:
    """The claim admits one job of a key, and while it parks another, an older job of that key appears."""
    conn, producer, worker = (connect(dsn=fresh_dsn) for _ in range(3))
    conn.execute("""
        create function public.pause() returns trigger language plpgsql as
          'begin perform pg_advisory_xact_lock(1); return null; end';
        create trigger pause after update on mdm.aa_job
          for each row when (new.available_at = 'infinity') execute function public.pause()""")
    for _ in range(2):
        enqueue(conn, "reindex", lock_key="taken")
    claim_one(conn, "reindex")
    with ThreadPoolExecutor(1) as pool:
        with producer.transaction():
            producer.execute("select pg_advisory_xact_lock(1)")
            older = enqueue(producer, "reindex", lock_key="k")
            enqueue(conn, "reindex", lock_key="k")
            claimed = pool.submit(claim, worker, "reindex", limit=2)
            eventually(lambda: value(conn, "select count(*) from pg_locks where locktype = 'advisory' and not granted"))
        assert ids(claimed.result()) == [older]
