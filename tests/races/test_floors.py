"""A floor never hides a job, however and whenever the job was written."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from random import Random
from threading import Event

import pytest

from chaos.failover import kill_all, pair
from devkit import devserver
from factories.floors import floors, hidden_jobs, old_snapshot, survey, take_survey
from factories.jobs import (
    claim,
    claim_one,
    enqueue,
    finish,
    ids,
    make_kind,
    make_tenant,
    refused,
    release,
    value,
    violations,
)
from runnerkit import eventually
from servers.cluster import missing, running_server

KIND = "floored"
PAST = "2020-01-01Z"


def raise_floors(conn, tenant, **settings):
    """Give a kind, a tenant and the lock key "k" floors above everything that has been written so far."""
    make_kind(conn, KIND, **settings)
    enqueue(conn, KIND, tenant_id=tenant, lock_key="k")
    finish(conn, claim_one(conn, KIND))
    survey(conn, every_line=True)
    assert len(floors(conn)) == 3


@pytest.fixture(autouse=True)
def backup(connect):
    with old_snapshot(connect()):
        yield


@pytest.mark.parametrize("isolation", ["read committed", "repeatable read", "serializable"])
@pytest.mark.parametrize("settings", [{}, {"fair": True}, {"strict_order": True}], ids=str)
def test_late_commit_runs_first(conn, connect, tenant, settings, isolation):
    raise_floors(conn, tenant, **settings)
    producer = connect(role="mdm_producer")
    with producer.transaction():
        producer.execute(f"set transaction isolation level {isolation}")
        late = enqueue(producer, KIND, tenant_id=tenant, lock_key="k")
        for _ in range(3):
            survey(conn)
        backdated = enqueue(producer, KIND, tenant_id=tenant, available_at=PAST)
        enqueue(conn, KIND, tenant_id=tenant, lock_key="k")
        survey(conn)
    assert hidden_jobs(conn) == []
    survey(conn)
    assert ids(claim(conn, KIND, limit=5)) == [backdated, late]


def test_survey_works_under_a_publication_of_all_tables(conn, tenant):
    conn.execute("create publication everything for all tables")
    try:
        raise_floors(conn, tenant)
        backdated = enqueue(conn, KIND, available_at=PAST)
        survey(conn)
        assert value(conn, "select count(*) from mdm.aa_job_floor_note") == 0
        assert ids(claim(conn, KIND)) == [backdated]
    finally:
        conn.execute("drop publication everything")


def test_open_transaction_does_not_keep_the_floors_down(conn, connect, tenant):
    raise_floors(conn, tenant)
    with connect().transaction() as transaction:
        enqueue(transaction.connection, KIND)
        take_survey(conn)
        since = value(conn, "select mark from mdm.aa_job_survey")
        survey(conn)
        assert value(conn, "select (mdm._current_horizon()).at") > since


def test_transaction_finds_its_own_job(conn, connect, tenant):
    raise_floors(conn, tenant)
    other = connect()
    with other.transaction():
        job_id = enqueue(other, KIND)
        survey(conn)
        assert claim_one(other, KIND)["id"] == job_id


@pytest.mark.parametrize(
    ("settings", "key"), [({}, "k"), ({"max_running": 1}, None), ({"max_running_per_tenant": 1}, None)], ids=str
)
def test_claim_that_commits_late_still_counts_against_its_limit(conn, connect, tenant, settings, key):
    raise_floors(conn, tenant, **settings)
    for _ in range(2):
        enqueue(conn, KIND, tenant_id=tenant, lock_key=key)
    slow = connect()
    slow.execute("select set_config('mdm.survey_at', (extract(epoch from now()) + 9)::text, false)")
    with slow.transaction():
        claim_one(slow, KIND)
        survey(conn)
        survey(conn)
    assert claim(conn, KIND) == []
    survey(conn)
    assert claim(conn, KIND) == []


@pytest.mark.parametrize("replication_role", ["origin", "replica"])
@pytest.mark.parametrize(
    ("before", "change"),
    [
        ("available_at = '2100-01-01Z'", "available_at = '2020-01-01Z'"),
        ("available_at = '2100-01-01Z'", "available_at = '1900-01-01Z'"),
        ("priority = 7", "priority = 100"),
        ("job_kind = 'reindex'", f"job_kind = '{KIND}'"),
        ("lock_key = 'other'", "lock_key = 'k'"),
        ("tenant_id = null", "tenant_id = (select id from mdm.aa_tenant)"),
        ("status = 'failed', completed_at = now()", "status = 'pending', completed_at = null"),
        (
            "status = 'running', claimed_at = now(), claimed_by = 'w', lease_no = 1",
            "status = 'pending', claimed_at = null, claimed_by = null",
        ),
    ],
)
def test_direct_update_is_seen_at_once(conn, tenant, before, change, replication_role):
    raise_floors(conn, tenant, strict_order=True)
    job_id = enqueue(conn, KIND, tenant_id=tenant, lock_key="k")
    conn.execute(f"update mdm.aa_job set {before} where id = {job_id}")
    survey(conn)
    with conn.transaction():
        conn.execute(f"set local session_replication_role = {replication_role}")
        conn.execute(f"update mdm.aa_job set {change} where id = {job_id}")
    assert hidden_jobs(conn) == []
    enqueue(conn, KIND, tenant_id=tenant, lock_key="k")
    survey(conn)
    assert ids(claim(conn, KIND, tenant_ids=[tenant], limit=2)) == [job_id]


def test_role_of_the_platform_may_still_update_jobs(conn, tenant):
    raise_floors(conn, tenant)
    job_id = enqueue(conn, KIND, available_at="2100-01-01Z")
    with conn.transaction():
        conn.execute("set local role mdm_platform")
        conn.execute("update mdm.aa_job set available_at = %s where id = %s", (PAST, job_id))
    assert claim_one(conn, KIND)["id"] == job_id


def test_survey_that_is_rolled_back_hides_nothing(conn, connect, tenant):
    raise_floors(conn, tenant)
    other = connect()
    with other.transaction(force_rollback=True):
        take_survey(other)
        job_id = enqueue(conn, KIND)
        take_survey(conn)  # returns at once
    survey(conn)
    assert claim_one(conn, KIND)["id"] == job_id


def test_survey_that_fails_does_not_fail_the_next_claim(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    with old_snapshot(connect(dsn=fresh_dsn)):
        raise_floors(conn, make_tenant(conn))
        job_id = enqueue(conn, KIND)
        conn.execute("update mdm.aa_job_survey set next_at = taken_at, recheck_at = taken_at")
        conn.execute("alter table mdm.aa_job_survey add check (false) not valid")
        worker = connect(role="mdm_worker", dsn=fresh_dsn)
        with refused("23514"):
            claim(worker, KIND)
        assert claim_one(worker, KIND)["id"] == job_id


def test_clock_that_steps_back_hides_nothing(fresh_dsn, connect):
    """The surveys were taken when the clock was an hour ahead."""
    conn = connect(dsn=fresh_dsn)
    with old_snapshot(connect(dsn=fresh_dsn)):
        tenant = make_tenant(conn)
        conn.execute("select setval('mdm.aa_job_mark', (extract(epoch from now() + '1 hour') * 1000)::bigint)")
        raise_floors(conn, tenant, max_running=1)
        assert value(conn, "select min(lower(times)) > now() + '59 minutes' from mdm.aa_job_floor, unnest(floors)")
        conn.execute("update mdm.aa_job_survey set taken_at = mark, next_at = mark, recheck_at = mark")
        first, second = (enqueue(conn, KIND, tenant_id=tenant) for _ in range(2))
        conn.execute("reset mdm.survey_at")
        running = claim_one(conn, KIND, limit=2)
        assert running["id"] == first
        assert value(conn, "select taken_at <= now() from mdm.aa_job_survey")
        survey(conn)
        assert claim(conn, KIND) == []
        finish(conn, running)
        assert claim_one(conn, KIND)["id"] == second


@pytest.mark.sampled(2)
@pytest.mark.parametrize("key", [None, "k"])
def test_claims_find_a_job_that_was_written_with_the_triggers_disabled(fresh_dsn, connect, key):
    conn = connect(dsn=fresh_dsn)
    with old_snapshot(connect(dsn=fresh_dsn)):
        tenant = make_tenant(conn)
        raise_floors(conn, tenant)
        conn.execute("alter table mdm.aa_job disable trigger user")
        job_id = enqueue(conn, KIND, tenant_id=tenant, lock_key=key, available_at=PAST)
        conn.execute("alter table mdm.aa_job enable trigger user")
        worker = connect(role="mdm_worker", dsn=fresh_dsn)
        assert (claim(worker, KIND), hidden_jobs(conn)) == ([], [job_id])
        conn.execute("update mdm.aa_job_survey set recheck_at = recheck_at - interval '1 minute'")
        assert ids(eventually(lambda: claim(worker, KIND))) == [job_id]


def test_floors_of_keys_and_tenants_end_with_the_old_snapshot(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    with old_snapshot(connect(dsn=fresh_dsn)):
        raise_floors(conn, make_tenant(conn))
    conn.execute("update mdm.aa_job_survey set held_until = now()")
    eventually(lambda: survey(conn) or floors(conn) == {f"kind {KIND}"})


@pytest.mark.slow
def test_prepared_transaction_is_seen_when_it_commits(connect):
    with running_server(migrated=True, max_prepared_transactions="2") as server:
        conn, producer = connect(dsn=server.dsn()), connect(dsn=server.dsn())
        producer.execute("begin; set local mdm.notify = off; select pg_current_xact_id()")
        tenant = make_tenant(conn)
        raise_floors(conn, tenant)
        job_id = enqueue(producer, KIND, tenant_id=tenant, lock_key="k")
        producer.execute("prepare transaction 'late'")
        survey(conn)
        devserver.stop(server)
        devserver.start(server.base, options={"max_prepared_transactions": "2"}, port=server.port)
        conn = connect(dsn=server.dsn())
        survey(conn)
        assert claim(conn, KIND) == []
        conn.execute("commit prepared 'late'")
        assert claim_one(conn, KIND)["id"] == job_id


@pytest.mark.slow
@pytest.mark.any_version
def test_floors_hold_on_a_standby_and_after_its_promotion(connect):
    if not (devserver.find_bin() / "pg_basebackup").exists():
        missing("pg_basebackup", "these PostgreSQL binaries have no pg_basebackup")
    with pair() as (primary, standby):
        old, producer = connect(dsn=primary.dsn()), connect(dsn=primary.dsn())
        tenant = make_tenant(old)
        with producer.transaction():
            producer.execute("select pg_current_xact_id()")
            raise_floors(old, tenant)
            late = enqueue(producer, KIND, tenant_id=tenant, lock_key="k")
            survey(old)
        new = connect(dsn=standby.dsn())
        eventually(lambda: value(new, "select mdm.count_jobs(%s, 'due')", KIND) == 1)
        kill_all(primary)
        new.execute("select pg_promote()")
        backdated = enqueue(new, KIND, available_at=PAST)
        assert ids(claim(new, KIND, limit=2)) == [backdated, late]


@pytest.mark.slow
def test_restored_dump_hides_nothing(pg_server, connect, fresh_dsn):
    conn = connect(dsn=fresh_dsn)
    connect(dsn=fresh_dsn).execute("begin isolation level repeatable read; select 1")
    tenant = make_tenant(conn)
    raise_floors(conn, tenant)
    dumped = enqueue(conn, KIND, tenant_id=tenant, lock_key="k", available_at=PAST)
    programs = pg_server.server.bin
    conn.execute("do $$ begin for i in 1 .. 5000 loop perform pg_current_xact_id(); commit; end loop; end $$")
    with connect(dsn=fresh_dsn).transaction() as transaction:
        late = enqueue(transaction.connection, KIND)
        survey(conn)
        survey(conn)
    dump = subprocess.run([programs / "pg_dump", fresh_dsn], capture_output=True, check=True).stdout
    with running_server(migrated=True) as other:  # which has the roles, and lower transaction IDs
        connect(dsn=other.dsn()).execute("create database restored")
        restore = [programs / "psql", "-qv", "ON_ERROR_STOP=1", other.dsn("restored")]
        done = subprocess.run(restore, input=dump, capture_output=True)
        assert done.returncode == 0, done.stderr
        restored = connect(dsn=other.dsn("restored"))
        assert len(floors(restored)) == 3
        backdated = enqueue(restored, KIND, available_at="2021-01-01Z")
        assert hidden_jobs(restored) == []
        survey(restored)
        assert ids(claim(restored, KIND, limit=3)) == [dumped, backdated, late]


@pytest.mark.slow
def test_no_snapshot_ever_has_a_job_below_its_floor(conn, connect, tenant):
    """Producers commit late, workers claim and release, and two sessions survey as fast as they can."""
    make_kind(conn, KIND, fair=True, max_running_per_tenant=3)
    make_kind(conn, "strict", strict_order=True)
    stop = Event()

    def produce(session, random):
        with session.transaction(force_rollback=random.random() < 0.1):
            options = {
                "tenant_id": random.choice([tenant, None]),
                "lock_key": random.choice([None, "k", "l"]),
                "available_at": random.choice([None, None, None, PAST]),
            }
            enqueue(session, random.choice([KIND, "strict"]), **options)
            stop.wait(random.choice([0, 0, 0.01, 0.15]))

    def work(session, random):
        with session.transaction():
            rows = claim(session, KIND, "strict", worker_id=str(id(session)), limit=4)
            stop.wait(random.choice([0, 0, 0, 0.1]))
        for row in rows:
            random.choice([finish, finish, finish, release])(session, row)

    def repeat(seed, step):
        session, random = connect(), Random(seed)
        while not stop.is_set():
            step(session, random)

    steps = [produce, produce, work, work, *[lambda session, _: take_survey(session)] * 2]
    with ThreadPoolExecutor(len(steps)) as pool:
        futures = [pool.submit(repeat, seed, step) for seed, step in enumerate(steps)]
        try:
            while value(conn, "select count(*) < 300 from mdm.aa_job where status = 'done'"):
                assert hidden_jobs(conn) == []
                assert [future.exception() for future in futures if future.done()] == []
        finally:
            stop.set()
    assert {line.split()[0] for line in floors(conn)} == {"kind", "tenant", "key"}
    assert violations(conn) == {}
