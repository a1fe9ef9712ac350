"""A table that ALTER TABLE has rewritten looks empty to a statement that has waited for it."""

import threading
from itertools import product

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, enqueue, make_kind, make_tenant, refused, rows, status, value
from installed import bind_to_tenant
from runnerkit import drain, eventually
from servers.cluster import database
from sessions import background, is_blocked, result
from twins.calls import all_calls
from twins.worlds import EVERYBODY, NOW, OURS, THEIRS, build, install, observe

pytestmark = pytest.mark.slow

BINDING_TABLES = ("aa_principal", "aa_principal_tenant")
SAMPLED_CALLS = 5  # of each function


def allow_rewrites(conn, *tables):
    for table in tables:
        conn.execute(f"alter table mdm.{table} add column filler int")


def rewrite(conn, table):
    conn.execute(f"alter table mdm.{table} alter column filler type int using filler + 0")


def during_rewrite(migration, table, waiting, function, *arguments, **options):
    """Start a call that waits for the rewrite, then commit that, and return the call's result."""
    pid = waiting.info.backend_pid
    with migration.transaction():
        rewrite(migration, table)
        running = background(function, waiting, *arguments, **options)
        eventually(lambda: running.done() or is_blocked(migration, pid), every=0.002)
    return result(running)


@pytest.fixture
def owner(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    allow_rewrites(conn, "aa_job", *BINDING_TABLES)
    return conn


def steady(lines):
    """Leave out the server's count of dead rows, which the calls that were rolled back raise at any later moment."""
    return [line for line in lines if '"item": "dead rows in aa_job"' not in line]


def telling_calls(conn, login, calls):
    """Choose calls that show or change more without a binding: one that names a neighbour, and one that does not."""
    for group in (
        [each for each in calls if THEIRS.search(each) and not OURS.search(each)],
        [each for each in calls if not THEIRS.search(each)],
    ):
        sample = group[:: len(group) // SAMPLED_CALLS + 1]
        bound, unbound = (observe(conn, who, NOW, sample, False) for who in (login, None))
        differing = [(each, ours) for each, ours, all_ in zip(sample, bound, unbound, strict=False) if ours != all_]
        yield from differing[:1]


def test_no_function_or_view_reaches_a_neighbour_while_the_bindings_are_rewritten(pg_server, connect):
    """Each call either gives its usual result and makes its usual changes, or fails with 40001."""
    faults, tried = {}, set()
    with database(pg_server) as dsn:
        install(dsn)
        build(dsn, EVERYBODY)
        conn, migration = connect(dsn=dsn), connect(dsn=dsn)
        allow_rewrites(migration, *BINDING_TABLES)
        # Chosen before the first rewrite, because each discards the plans of most functions.
        chosen = [
            (name, login, *found)
            for name, [login, *_], calls in all_calls(conn)
            for found in telling_calls(conn, login, calls)
        ]
        for table, (name, login, each, usual) in product(BINDING_TABLES, chosen):
            tried.add(name)
            lines, _ = during_rewrite(migration, table, conn, observe, login, NOW, [each], False)
            if steady(lines) != steady(usual) and not (len(lines) == 1 and lines[0].startswith("raised 40001")):
                faults[table, name] = [each, *sorted({*lines} ^ {*usual})[:2]]
    assert faults == {}
    assert {"get_job", "search_jobs", "v_job", "job_overview", "cancel_job", "claim_job", "list_imports"} <= tried


@pytest.mark.quick
def test_bound_login_is_told_to_try_again_and_then_succeeds(owner, fresh_dsn, connect):
    ours, theirs = make_tenant(owner), make_tenant(owner)
    bind_to_tenant(owner, "test_mdm_producer", ours)
    our_job, their_job = enqueue(owner, tenant_id=ours), enqueue(owner, tenant_id=theirs)
    bound, unbound = connect("mdm_producer", fresh_dsn), connect("mdm_admin", fresh_dsn)
    for table in BINDING_TABLES:
        with refused("40001", match="try again"):
            during_rewrite(owner, table, bound, call, "get_job", job_id=their_job)
        with refused("40001", match="try again"):
            during_rewrite(owner, table, bound, call, "require_isolation")
        assert call(bound, "get_job", job_id=their_job) == []
        assert len(call(bound, "get_job", job_id=our_job)) == 1
        assert len(during_rewrite(owner, table, unbound, call, "get_job", job_id=their_job)) == 1


def test_no_lasting_state_of_the_principals_gives_that_error(owner, fresh_dsn, connect):
    bind_to_tenant(owner, "test_mdm_producer", make_tenant(owner))
    login = connect("mdm_producer", fresh_dsn)
    for change in (
        "select",
        "update mdm.aa_principal set role_name = null",  # it now acts as `unknown`
        "update mdm.aa_principal_tenant set principal_id = (select id from mdm.aa_principal where name = 'unknown')",
        "set session_replication_role = replica; delete from mdm.aa_principal",  # which leaves the binding
        "delete from mdm.aa_principal_tenant",
    ):
        owner.execute(change)
        assert value(login, "select mdm.require_isolation()"), change


@pytest.mark.quick
def test_rewrite_of_the_jobs_leaves_a_lease_valid(owner, fresh_dsn, connect):
    enqueue(owner, payload={"a": 1})
    worker = connect("mdm_worker", fresh_dsn)
    claimed = claim_one(worker)
    lease = {"job_id": claimed["id"], "lease_no": claimed["lease_no"]}
    call(worker, "save_step", **lease, name="it", value=Jsonb(1))
    for function, more, expected in (
        ("lease_state", {}, "running"),
        ("get_payload", {}, {"a": 1}),
        ("get_step", {"name": "it"}, 1),
    ):
        assert during_rewrite(owner, "aa_job", worker, call, function, **lease, **more) == [{function: expected}]
    during_rewrite(owner, "aa_job", worker, call, "finish_job", **lease)
    assert status(owner, claimed["id"]) == "done"


@pytest.mark.parametrize("table", ["aa_job", *BINDING_TABLES])
def test_bound_runner_loses_no_attempt_to_rewrites(owner, fresh_dsn, table):
    ours, theirs = make_tenant(owner), make_tenant(owner)
    bind_to_tenant(owner, "test_mdm_worker", ours)
    make_kind(owner, "steps", max_attempts=1)
    foreign = enqueue(owner, "steps", tenant_id=theirs)
    for _ in range(10):
        enqueue(owner, "steps", tenant_id=ours)
    started, drained = threading.Event(), threading.Event()

    def handle(job, ctx):
        started.set()
        return [ctx.step(name, lambda: 1) for name in "ab"]

    def keep_rewriting():
        started.wait()
        while not drained.is_set():
            try:
                rewrite(owner, table)
            except psycopg.errors.DeadlockDetected:
                continue
            drained.wait(0.005)

    rewriting = background(keep_rewriting)
    try:
        drain(make_conninfo(fresh_dsn, user="test_mdm_worker"), {"steps": handle}, concurrency=3)
    finally:
        started.set()
        drained.set()
    result(rewriting)
    ended = rows(owner, "select distinct status, recoveries, last_error from mdm.aa_job where tenant_id = %s", ours)
    assert ended == [{"status": "done", "recoveries": 0, "last_error": None}]
    assert status(owner, foreign) == "pending"
