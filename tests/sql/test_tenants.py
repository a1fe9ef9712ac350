"""Row-level security: a login bound to tenants sees, claims and enqueues theirs only, in definer functions too."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, LiteralString
from uuid import UUID, uuid4

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.floors import old_snapshot, survey
from factories.jobs import (
    Connection,
    age,
    call,
    claim,
    claim_one,
    enqueue,
    finish,
    ids,
    job,
    make_job,
    make_kind,
    make_tenant,
    recover,
    refused,
    rows,
    snapshot,
    status,
    value,
    violations,
)
from factories.outbox import all_due, deliveries, make_endpoint, make_event, states, store, take
from sessions import background, result, wait_until_blocked

ROLES = ("mdm_producer", "mdm_worker", "mdm_admin", "mdm_monitor")


@dataclass(frozen=True, slots=True)
class World:
    """Two tenants; the logins of ROLES are bound to the first. `conn` sees everything."""

    conn: Connection
    connect: Callable[..., Connection]
    ours: UUID
    theirs: UUID

    def bound(self, role: str) -> Connection:
        return self.connect(role=role)


@pytest.fixture
def world(conn: Connection, connect: Callable[..., Connection]) -> World:
    ours, theirs = make_tenant(conn), make_tenant(conn)
    for role in ROLES:
        conn.execute(
            "with p as (insert into mdm.aa_principal (name, role_name) values (%s, %s) returning id)"
            " insert into mdm.aa_principal_tenant select p.id, %s from p",
            (f"bound {role}", f"test_{role}", ours),
        )
    return World(conn, connect, ours, theirs)


def one_each(world: World, **parameters: Any) -> tuple[int, int, int]:
    """Enqueue a job of our tenant, of theirs and of the platform."""
    ours, theirs, platform = (
        enqueue(world.conn, tenant_id=tenant, **parameters) for tenant in (world.ours, world.theirs, None)
    )
    return ours, theirs, platform


def test_bound_worker_claims_its_tenant_only(world: World) -> None:
    ours, theirs, platform = one_each(world)
    worker = world.bound("mdm_worker")
    assert ids(claim(worker, limit=10)) == [ours]
    assert [status(world.conn, job_id) for job_id in (theirs, platform)] == ["pending", "pending"]


@pytest.mark.parametrize("asked", ["both", "theirs", "none", "ours"])
def test_bound_worker_cannot_ask_for_more(world: World, asked: str) -> None:
    ours, _, _ = one_each(world)
    tenants = {"both": [world.ours, world.theirs], "theirs": [world.theirs], "none": [], "ours": [world.ours]}[asked]
    expected = [ours] if world.ours in tenants else []
    assert ids(claim(world.bound("mdm_worker"), tenant_ids=tenants, limit=10)) == expected


def test_bound_worker_is_served_from_behind_the_jobs_of_others(world: World) -> None:
    """Jobs that it may not see neither fill its batch nor hide its own, with a floor too."""
    for _ in range(20):
        enqueue(world.conn, tenant_id=world.theirs, priority=1)
    ours = [enqueue(world.conn, tenant_id=world.ours, priority=2) for _ in range(3)]
    worker = world.bound("mdm_worker")
    assert ids(claim(worker, limit=2)) == ours[:2]
    assert ids(claim(worker, limit=2, floor='{"reindex": {"2": "2020-01-01"}}')) == ours[2:]


def test_bound_worker_stays_bound_while_the_bindings_are_loaded_again(world: World) -> None:
    """It waits for the TRUNCATE, and does not take the table for empty then."""
    enqueue(world.conn, tenant_id=world.theirs, priority=2)
    worker = world.bound("mdm_worker")
    with world.conn.transaction():
        bindings = world.conn.execute("select principal_id, tenant_id from mdm.aa_principal_tenant").fetchall()
        world.conn.execute("truncate mdm.aa_principal_tenant")
        claimed = background(claim, worker, floor='{"reindex": {"2": "2020-01-01"}}')
        wait_until_blocked(world.conn, worker, claimed)
        for binding in bindings:
            world.conn.execute("insert into mdm.aa_principal_tenant values (%s, %s)", binding)
    assert result(claimed) == []


def test_bound_worker_of_two_tenants_gets_both_in_order(world: World) -> None:
    world.conn.execute(
        "insert into mdm.aa_principal_tenant select id, %s from mdm.aa_principal where role_name = 'test_mdm_worker'",
        (world.theirs,),
    )
    ours, theirs, _ = one_each(world)
    assert ids(claim(world.bound("mdm_worker"), limit=10)) == [ours, theirs]


def test_limit_of_a_kind_counts_jobs_that_a_bound_worker_does_not_see(world: World) -> None:
    make_kind(world.conn, "reindex", max_running=2)
    theirs = [enqueue(world.conn, tenant_id=world.theirs) for _ in range(2)]
    ours = enqueue(world.conn, tenant_id=world.ours)
    running = claim(world.conn, tenant_ids=[world.theirs], limit=2)
    assert ids(running) == theirs
    worker = world.bound("mdm_worker")
    assert claim(worker) == []
    finish(world.conn, running[0])
    assert ids(claim(worker)) == [ours]
    assert violations(world.conn) == {}


def test_bound_worker_cannot_end_the_claim_of_another_tenant(world: World) -> None:
    """Even with the right lease the row is not there for it."""
    enqueue(world.conn, tenant_id=world.theirs)
    claimed = claim_one(world.conn)
    worker = world.bound("mdm_worker")
    before = snapshot(world.conn)
    lease = {"job_id": claimed["id"], "lease_no": claimed["lease_no"]}
    for function, more in (
        ("check_lease", {}),
        ("finish_job", {}),
        ("fail_job", {"error": "x"}),
        ("release_job", {}),
    ):
        with refused("MJ001", detail="gone"):
            call(worker, function, **lease, **more)
    leases = {"job_ids": [claimed["id"]], "lease_nos": [claimed["lease_no"]]}
    assert call(worker, "fail_jobs", **leases, errors=None) == call(worker, "save_steps", **leases, steps=None) == []
    assert call(worker, "finish_jobs", **leases) == call(worker, "release_jobs", **leases) == []
    assert call(worker, "extend_jobs", **leases) == [{"job_id": claimed["id"], "alive": False}]
    assert snapshot(world.conn) == before


def test_bound_worker_processes_its_own_job(world: World) -> None:
    job_id = enqueue(world.bound("mdm_producer"), tenant_id=world.ours)
    worker = world.bound("mdm_worker")
    claimed = claim_one(worker)
    call(worker, "extend_jobs", job_ids=[job_id], lease_nos=[claimed["lease_no"]])
    call(worker, "finish_job", job_id=job_id, lease_no=claimed["lease_no"])
    assert status(world.conn, job_id) == "done"


def test_bound_worker_recovers_and_purges_its_tenant_only(world: World) -> None:
    made = one_each(world)
    age(world.conn, *ids(claim(world.conn, limit=3)))
    worker = world.bound("mdm_worker")
    assert recover(worker) == {made[0]: "pending"}
    world.conn.execute("delete from mdm.aa_job")
    done = [make_job(world.conn, "done", tenant_id=tenant)["id"] for tenant in (world.ours, world.theirs, None)]
    world.conn.execute("update mdm.aa_job set completed_at = '2020-01-01'")
    assert value(worker, "select mdm.purge_jobs()") == 1
    assert [status(world.conn, job_id) for job_id in done] == ["gone", "done", "done"]


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("whose", ["theirs", "platform"])
def test_bound_producer_cannot_enqueue_for_others(world: World, whose: str, key: str | None) -> None:
    tenant_id = world.theirs if whose == "theirs" else None
    if key:
        enqueue(world.conn, tenant_id=tenant_id, idempotency_key=key)
    before = snapshot(world.conn)
    producer = world.bound("mdm_producer")
    for update in ("ignore", "update"):
        with refused("MJ007", match="may not enqueue for"):
            enqueue(producer, tenant_id=tenant_id, idempotency_key=key, on_conflict=update)
    element = {"job_kind": "reindex", "tenant_id": tenant_id and str(tenant_id), "idempotency_key": key}
    with refused("MJ007", match="element 1"):
        call(producer, "enqueue_jobs", jobs=Jsonb([element]))
    assert snapshot(world.conn) == before


def test_bound_login_that_may_read_all_tables_sees_its_tenants_jobs_only(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    """The policy binds it, and no view leads past that."""
    conn = connect(dsn=fresh_dsn)
    world = World(conn, connect, make_tenant(conn), make_tenant(conn))
    conn.execute("create role test_reader login in role pg_read_all_data")
    try:
        conn.execute(
            "with p as (insert into mdm.aa_principal (name, role_name) values ('reader', 'test_reader') returning id)"
            " insert into mdm.aa_principal_tenant select p.id, %s from p",
            (world.ours,),
        )
        one_each(world)
        reader = connect(dsn=fresh_dsn, user="test_reader")
        assert rows(reader, "select tenant_id from mdm.aa_job") == [{"tenant_id": world.ours}]
        assert rows(reader, "select tenant_id from mdm._all_jobs") == []
        with old_snapshot(connect(dsn=fresh_dsn)):
            enqueue(conn, lock_key="theirs")
            survey(conn, every_line=True)
            enqueue(conn, lock_key="theirs", available_at="2020-01-01Z")
        lines = "select line from mdm.aa_job_floor union all select line from mdm.aa_job_floor_note"
        assert rows(conn, lines).count({"line": "key  theirs"}) == 2
        assert rows(reader, lines) == []
        conn.execute("insert into mdm.aa_job_sweep (paused_until, resume_after) values (now(), 'key  theirs')")
        assert rows(reader, "select from mdm.aa_job_sweep") == []
        conn.execute("insert into mdm.aa_job_wake_up (name) values ('key  theirs')")
        assert rows(reader, "select from mdm.aa_job_wake_up") == []
    finally:
        conn.execute("drop role test_reader")


def test_bound_producer_sees_its_tenants_jobs_only(world: World) -> None:
    ours, theirs, platform = one_each(world)
    producer = world.bound("mdm_producer")
    answers = [call(producer, "get_job", job_id=job_id) for job_id in (ours, theirs, platform)]
    assert [len(answer) for answer in answers] == [1, 0, 0]


def test_same_key_of_two_tenants_stays_apart_for_bound_producers(world: World) -> None:
    theirs = enqueue(world.conn, tenant_id=world.theirs, idempotency_key="k")
    ours = enqueue(world.bound("mdm_producer"), tenant_id=world.ours, idempotency_key="k")
    assert ours != theirs


@pytest.mark.parametrize("function", ["replay_job", "discard_job", "stop_job"])
def test_bound_admin_acts_on_its_tenants_jobs_only(world: World, function: str) -> None:
    ours, theirs, platform = (
        make_job(world.conn, "dlq", tenant_id=tenant)["id"] for tenant in (world.ours, world.theirs, None)
    )
    admin = world.bound("mdm_admin")
    call(admin, function, job_id=ours)
    before = snapshot(world.conn)
    for job_id in (theirs, platform):
        with refused("MJ002"):
            call(admin, function, job_id=job_id)
    assert snapshot(world.conn) == before


def test_views_and_counts_show_the_bound_tenant_only(world: World) -> None:
    dead = [make_job(world.conn, "dlq", tenant_id=tenant)["id"] for tenant in (world.ours, world.theirs, None)]
    running = [make_job(world.conn, "running", tenant_id=tenant)["id"] for tenant in (world.ours, world.theirs, None)]
    monitor = world.bound("mdm_monitor")
    assert ids(rows(monitor, "select id from mdm.v_job_dlq")) == dead[:1]
    assert ids(rows(monitor, "select id from mdm.v_job_running")) == running[:1]
    [counts] = rows(monitor, "select * from mdm.v_job_counts where job_kind = 'reindex'")
    assert (counts["dlq"], counts["running"]) == (1, 1)
    history = rows(monitor, "select distinct job_id from mdm.v_job_history order by 1")
    assert [row["job_id"] for row in history] == [dead[0], running[0]]
    assert [len(call(monitor, "find_entries", job_id=job_id)) for job_id in dead] == [2, 0, 0]
    world.conn.execute("update mdm.aa_job set job_kind = 'nope'")
    [violation] = rows(monitor, "select * from mdm.check_job_invariants() where violations > 0")
    assert violation["sample"] == f"{dead[0]}, {running[0]}"


@pytest.mark.parametrize("view", ["v_job_dlq", "v_job_running", "v_job_history", "v_webhook_dlq", "v_reindex_progress"])
def test_views_do_not_leak_rows_to_a_cheap_function(world: World, view: str) -> None:
    """Without a barrier the planner calls it before the filter of the view."""
    for tenant in (world.ours, world.theirs):
        make_job(world.conn, "dlq", tenant_id=tenant)
        call(world.conn, "request_reindex", tenant_id=tenant)
        [claimed] = claim(world.conn, tenant_ids=[tenant])
        call(world.conn, "reindex_chunk", job_id=claimed["id"], lease_no=claimed["lease_no"])
        make_endpoint(world.conn, tenant, f"https://{tenant}.example/")
        make_event(world.conn, tenant)
    enqueue(world.conn, "outbox_dispatch")
    store(world.conn, dispatch := claim_one(world.conn, "outbox_dispatch"), take(world.conn, dispatch), 500, "no")
    world.conn.execute("update mdm.aa_webhook_delivery set status = 'dlq', completed_at = now()")
    world.conn.execute("update mdm.aa_job set last_error = tenant_id::text")
    monitor, seen = world.bound("mdm_monitor"), list[str]()
    monitor.add_notice_handler(lambda notice: seen.append(notice.message_primary or ""))
    monitor.execute("""
        create function pg_temp.look(anyelement) returns boolean language plpgsql cost 0.0000001 as $$
        begin
          raise notice '%', $1;
          return true;
        end $$
    """)
    columns = rows(
        monitor, "select attname from pg_attribute where attrelid = %s::regclass and attnum > 0", f"mdm.{view}"
    )
    for column in columns:
        monitor.execute(f"select count(*) from mdm.{view} where pg_temp.look({column['attname']})".encode())
    assert any(str(world.ours) in text for text in seen)
    assert [text for text in seen if str(world.theirs) in text] == []


def test_bound_admin_changes_nothing_that_all_tenants_share(world: World) -> None:
    """A shorter retention would delete the dead jobs of the others with the next cleanup."""
    admin = world.bound("mdm_admin")
    before = rows(world.conn, "select * from mdm.aa_job_kind order by job_kind")
    for function, more in (
        ("set_job_kind", {"settings": {"retention_dlq": "0 s"}}),
        ("pause_kind", {}),
        ("resume_kind", {}),
    ):
        with refused("MJ007", match="may not change a job kind"):
            call(admin, function, job_kind="reindex", **more)
    assert rows(world.conn, "select * from mdm.aa_job_kind order by job_kind") == before


def bind_the_unknown(world: World) -> None:
    """What a platform does whose tenants have logins: one without a principal gets a tenant that has nothing."""
    world.conn.execute(
        "insert into mdm.aa_principal_tenant select id, %s from mdm.aa_principal where name = 'unknown'",
        (make_tenant(world.conn, "nobody"),),
    )


def test_renamed_login_is_bound_where_the_unknown_principal_is(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    conn = connect(dsn=fresh_dsn)
    world = World(conn, connect, make_tenant(conn), make_tenant(conn))
    conn.execute(
        "insert into mdm.aa_principal (name, role_name) values ('us', 'postgres'), ('service', 'test_mdm_worker')"
    )
    conn.execute("create role test_before login in role mdm_producer, mdm_worker, mdm_monitor")
    try:
        conn.execute(
            "with p as (insert into mdm.aa_principal (name, role_name) values ('tenant', 'test_before') returning id)"
            " insert into mdm.aa_principal_tenant select p.id, %s from p",
            (world.ours,),
        )
        bind_the_unknown(world)
        _, theirs, _ = one_each(world)
        dead = make_job(conn, "dlq", "index_sync", tenant_id=world.theirs)["id"]
        conn.execute("alter role test_before rename to test_after")
        login = connect(dsn=fresh_dsn, user="test_after")
        assert claim(login, limit=10) == []
        assert call(login, "get_job", job_id=theirs) == rows(login, "select * from mdm.v_job_dlq") == []
        with refused("MJ007", match="may not enqueue for"):
            enqueue(login, tenant_id=world.theirs)
        # those that have a principal go on as before
        assert ids(rows(conn, "select id from mdm.v_job_dlq")) == [dead]
        assert len(claim(connect(dsn=fresh_dsn, role="mdm_worker"), limit=10)) == 3
    finally:
        conn.execute("drop role if exists test_before, test_after")


def test_health_tells_that_a_renamed_login_would_be_free(world: World) -> None:
    query: LiteralString = "select value from mdm.v_job_health where subject = '(tenants)'"
    assert rows(world.conn, query) == [{"value": "see all tenants"}]
    bind_the_unknown(world)
    assert rows(world.conn, query) == []


def test_bound_login_hears_of_no_violation_elsewhere(world: World) -> None:
    theirs = make_job(world.conn, "done", tenant_id=world.theirs)["id"]
    world.conn.execute(
        "insert into mdm.aa_audit_log (action, object_type, object_id) values ('job_done', 'job', %s)", (str(theirs),)
    )
    world.conn.execute("call mdm.cleanup_jobs()")
    health: LiteralString = "select value from mdm.v_job_health where subject = '(invariants)'"
    assert violations(world.conn) == {"done_twice": 1}
    assert str(theirs) in value(world.conn, health)
    monitor = world.bound("mdm_monitor")
    assert violations(monitor) == {}
    assert rows(monitor, health) == []


def test_bound_worker_changes_no_runner_that_serves_others(world: World) -> None:
    worker = world.bound("mdm_worker")
    runners = {"all": None, "theirs": [world.theirs], "both": [world.ours, world.theirs], "ours": [world.ours]}
    for name, tenant_ids in runners.items():
        call(world.conn, "announce_runner", runner_id=name, kinds=["reindex"], tenant_ids=tenant_ids)
        call(worker, "announce_runner", runner_id=name, kinds=["index_sync"], hungry=False)
    found = rows(world.conn, "select runner_id, kinds[1] as kind, hungry from mdm.aa_job_runner")
    assert {row["runner_id"] for row in found if row["kind"] == "index_sync" or not row["hungry"]} == {"ours"}
    for name in runners:
        call(worker, "announce_runner", runner_id=name, kinds=[])
    left = {row["runner_id"] for row in rows(world.conn, "select runner_id from mdm.aa_job_runner")}
    assert left == {*runners} - {"ours"}


def test_binding_to_no_tenant_is_no_binding(conn: Connection, connect: Callable[..., Connection]) -> None:
    conn.execute("insert into mdm.aa_principal (name, role_name) values ('free', 'test_mdm_worker')")
    made = [enqueue(conn), enqueue(conn, tenant_id=make_tenant(conn))]
    assert ids(claim(connect(role="mdm_worker"), limit=9)) == made


def test_owner_of_the_tables_is_bound_too(world: World) -> None:
    """FORCE: what a definer function runs as sees no more than its caller. A superuser is not bound."""
    one_each(world)
    world.conn.execute("update mdm.aa_principal set role_name = 'test_mdm_owner' where role_name = 'test_mdm_worker'")
    owner = world.bound("mdm_owner")
    assert value(owner, "select count(*) from mdm.aa_job") == 1
    assert owner.execute("update mdm.aa_job set priority = 1").rowcount == 1
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        owner.execute("update mdm.aa_job set tenant_id = %s", (world.theirs,))
    assert value(world.conn, "select count(*) from mdm.aa_job") == 3


def test_nil_tenant_is_no_way_to_the_platforms_jobs(world: World) -> None:
    """The policy lets the nil uuid stand for the platform; binding a login to it must not open it."""
    platform = enqueue(world.conn)
    assert claim(world.bound("mdm_worker"), tenant_ids=[UUID(int=0)], limit=9) == []
    assert job(world.conn, platform)["status"] == "pending"


def test_a_login_is_not_unbound_by_the_end_of_its_tenant(world: World) -> None:
    """No row means all tenants, so none may go by itself."""
    for gone in ("aa_tenant where id = %s", "aa_principal where %s::uuid is not null"):
        with pytest.raises(psycopg.errors.ForeignKeyViolation):
            world.conn.execute(f"delete from mdm.{gone}", (world.ours,))


def test_bound_writers_triggers_enqueue_the_platforms_jobs(world: World) -> None:
    """What they write needs a job of the platform, for which they may not enqueue."""
    for table in ("aa_outbox_event", "ddm_entity_type", "ddm_entity_type_attribute"):
        world.conn.execute(f"grant select, insert on mdm.{table} to test_mdm_producer")
    writer = world.bound("mdm_producer")
    try:
        make_event(writer, world.ours)
        type_id = value(
            writer,
            "insert into mdm.ddm_entity_type (type_key, is_external_source_target) values ('t', true) returning id",
        )
        writer.execute(
            "insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, searchable)"
            " values (%s, 'a', true)",
            (type_id,),
        )
    finally:
        for table in ("aa_outbox_event", "ddm_entity_type", "ddm_entity_type_attribute"):
            world.conn.execute(f"revoke all on mdm.{table} from test_mdm_producer")
    enqueued = world.conn.execute("select job_kind, tenant_id from mdm.aa_job order by id").fetchall()
    assert enqueued == [("outbox_dispatch", world.ours), ("gin_backfill", None), ("index_sync", None)]


def test_bound_worker_posts_its_tenants_webhooks_only(world: World) -> None:
    for tenant in (world.ours, world.theirs):
        make_endpoint(world.conn, tenant)
        make_event(world.conn, tenant)
    enqueue(world.conn, "outbox_dispatch", tenant_id=world.ours)
    worker = world.bound("mdm_worker")
    claimed = claim_one(worker, "outbox_dispatch")
    [taken] = take(worker, claimed)
    assert str(world.ours) in taken["body"]
    store(worker, claimed, [taken], 500, "no")
    assert call(worker, "enqueue_next_dispatch", job_id=claimed["id"], lease_no=claimed["lease_no"]) != []
    finish(worker, claimed)
    left = rows(world.conn, "select tenant_id from mdm.aa_job where idempotency_key is not null")
    assert left == [{"tenant_id": world.ours}]
    store(world.conn, other := claim_one(world.conn, "outbox_dispatch"), take(world.conn, other))
    assert sorted(states(world.conn)) == ["delivered", "failed"]


def test_bound_worker_leaves_what_a_run_that_it_does_not_see_is_posting(world: World) -> None:
    make_endpoint(world.conn, world.ours)
    make_event(world.conn, world.ours)
    unseen = claim_one(world.conn, "outbox_dispatch")
    assert unseen["tenant_id"] is None
    taken = take(world.conn, unseen)
    enqueue(world.conn, "outbox_dispatch", tenant_id=world.ours)
    worker = world.bound("mdm_worker")
    claimed = claim_one(worker, "outbox_dispatch")
    lease = {"job_id": claimed["id"], "lease_no": claimed["lease_no"]}
    assert take(worker, claimed) == []
    assert call(worker, "enqueue_next_dispatch", **lease) == [{"enqueue_next_dispatch": None}]
    make_event(world.conn, world.ours)
    assert take(worker, claimed, per_endpoint=1) == [], "the endpoint has one post under way"
    world.conn.execute("update mdm.aa_webhook_endpoint set failures = %s", [claimed["max_attempts"]])
    world.conn.execute("update mdm.aa_webhook_delivery set available_at = '2020-01-01' where job_id is not null")
    assert value(worker, "select mdm.give_up_deliveries()") == 0
    assert store(world.conn, unseen, taken) == 1


def test_bound_maintenance_looks_after_its_tenants_webhooks_only(world: World) -> None:
    endpoints = [make_endpoint(world.conn, tenant) for tenant in (world.ours, world.theirs)]
    for tenant in (world.ours, world.theirs):
        make_event(world.conn, tenant)
    store(world.conn, claimed := claim_one(world.conn, "outbox_dispatch"), take(world.conn, claimed), 500, "no")
    world.conn.execute("update mdm.aa_job set status = 'done', completed_at = now() where status = 'pending'")
    worker, admin, monitor = (world.bound(role) for role in ("mdm_worker", "mdm_admin", "mdm_monitor"))
    all_due(world.conn)
    assert value(worker, "select mdm.wake_outbox()") == 0
    world.conn.execute("update mdm.aa_webhook_delivery set available_at = '2020-01-01'")
    assert value(worker, "select mdm.wake_outbox()") == 1
    assert rows(world.conn, "select tenant_id from mdm.aa_job where status = 'pending'") == [{"tenant_id": world.ours}]
    world.conn.execute("update mdm.aa_webhook_endpoint set failures = %s", [claimed["max_attempts"]])
    assert value(worker, "select mdm.give_up_deliveries()") == 1
    assert value(world.conn, "select mdm.give_up_deliveries()") == 1
    assert [row["endpoint_id"] for row in rows(monitor, "select * from mdm.v_webhook_dlq")] == endpoints[:1]
    assert len(rows(world.conn, "select * from mdm.v_webhook_dlq")) == 2
    assert call(admin, "replay_deliveries", endpoint_id=endpoints[0]) == [{"replay_deliveries": 1}]
    with refused("MJ002"):
        call(admin, "replay_deliveries", endpoint_id=endpoints[1])
    assert {row["endpoint_id"]: row["status"] for row in deliveries(world.conn)} == dict(
        zip(endpoints, ("pending", "dlq"), strict=True)
    )


def test_bound_worker_is_told_its_tenants_rate_limits_only(world: World) -> None:
    world.conn.execute('update mdm.aa_tenant set metadata = \'{"rate_limit": {"reindex": {"rps": 1, "burst": 1}}}\'')
    worker = world.bound("mdm_worker")
    assert [row["tenant_id"] for row in call(worker, "rate_limits", kinds=["reindex"])] == [world.ours]
    assert len(call(world.conn, "rate_limits", kinds=["reindex"])) == 2


def test_maintenance_by_a_bound_login_does_not_count_for_all_tenants(world: World) -> None:
    """Other tenants' jobs get no maintenance, and monitoring must show that."""
    worker = world.bound("mdm_worker")
    for upkeep in ("recover_stale_jobs", "purge_jobs"):
        call(worker, upkeep)
    assert rows(world.conn, "select * from mdm.aa_job_upkeep") == []


def test_bound_runner_serves_no_others_jobs(world: World) -> None:
    """explain_job says so, also where the runner has not been told of tenants."""
    ours, theirs, _ = one_each(world)
    worker = world.bound("mdm_worker")
    for asked, served in ((None, [ours]), ([world.ours, world.theirs], [ours]), ([world.theirs], [])):
        call(worker, "announce_runner", runner_id="r", kinds=["reindex"], tenant_ids=asked)
        live = [
            job_id
            for job_id in (ours, theirs)
            if "no live runner" not in {row["reason"] for row in call(world.conn, "explain_job", job_id=job_id)}
        ]
        assert live == served


def test_bound_producer_is_not_told_which_tenants_exist(world: World) -> None:
    producer = world.bound("mdm_producer")
    for tenant in (world.theirs, uuid4()):
        with refused("MJ007", match="may not enqueue for"):
            enqueue(producer, tenant_id=tenant)


# -- what operators look at


def test_bound_monitor_sees_only_its_tenant_in_every_dashboard_query(world: World) -> None:
    """Lists, groups, overview, runners, tenants and minutes are about its own jobs only."""
    for tenant in (world.ours, world.theirs, None):
        make_job(world.conn, "dlq", tenant_id=tenant)
        make_job(world.conn, "done", "index_sync", tenant_id=tenant)
    claims = [make_job(world.conn, "running", tenant_id=tenant) for tenant in (world.ours, world.theirs)]
    world.conn.execute("update mdm.aa_job set claimed_by = 'app/' || id where status = 'running'")
    one_each(world, job_kind="gin_backfill")
    monitor = world.bound("mdm_monitor")

    assert {row["tenant_id"] for row in call(monitor, "list_jobs")} == {world.ours}
    for state in ("pending", "running", "done", "dlq"):
        assert [row["tenant_id"] for row in call(monitor, "list_jobs", filter={"status": state})] == [world.ours]
    assert [row["jobs"] for row in call(monitor, "group_dead_jobs")] == [1]
    found = {row["job_kind"]: row for row in call(monitor, "job_overview")}
    assert (found["reindex"]["dlq"], found["reindex"]["running"], found["gin_backfill"]["due"]) == (1, 1, 1)
    assert {row["tenant_id"] for row in call(monitor, "job_tenants")} == {world.ours}
    assert [row["runner_id"] for row in call(monitor, "job_runners")] == [f"app/{claims[0]['id']}"]
    assert sum(row["done"] + row["dead"] for row in call(monitor, "job_minutes")) == 2
    assert call(monitor, "show_job", job_id=claims[1]["id"]) == []


def test_bound_login_gets_no_figures_of_all_tenants(world: World) -> None:
    """The statistics count the jobs of all tenants, so maintenance by a bound login writes none."""
    make_job(world.conn, "done", tenant_id=world.theirs)
    world.conn.execute("update mdm.aa_job set completed_at = completed_at - interval '2 minutes'")
    world.bound("mdm_admin").execute("select mdm.cleanup_step()")
    assert value(world.conn, "select count(*) from mdm.aa_job_minute") == 0
    world.conn.execute("select mdm.cleanup_step()")
    assert value(world.conn, "select count(*) from mdm.aa_job_minute") == 1
    assert call(world.bound("mdm_monitor"), "job_minutes") == []


def test_bound_admin_stops_only_its_tenants_jobs(world: World) -> None:
    ours, theirs, platform = one_each(world)
    found = call(world.bound("mdm_admin"), "stop_jobs", filter={"all": True}, dry_run=False)
    assert [row["job_id"] for row in found] == [ours]
    assert [status(world.conn, job_id) for job_id in (theirs, platform)] == ["pending", "pending"]
