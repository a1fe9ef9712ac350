"""A session keeps to the tenant that it names in the platform's setting."""

from dataclasses import dataclass
from uuid import UUID

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.entities import add_entities, make_type, run_reindexes, set_searchable, stale
from factories.jobs import Connection, claim, claim_one, enqueue, ids, make_kind, make_tenant, status, value
from factories.outbox import make_events
from jobrunner import schema
from servers.cluster import running_server

pytestmark = pytest.mark.quick

LOGINS = """
    create role app login in role mdm_producer, mdm_admin;
    create role runner login in role mdm_worker, mdm_producer, mdm_monitor;
    create role ops login in role mdm_admin;
    create role branch login in role mdm_producer, mdm_monitor;
    grant select, insert on mdm.aa_outbox_event to app;
    grant execute on function mdm.create_tenant to app"""


@pytest.fixture(scope="module")
def server():
    with running_server(migrated=True) as server:
        with psycopg.connect(server.dsn(), autocommit=True) as conn:
            conn.execute("create function mdm.tenant_setting() returns text return 'app.tenant_id'")
            conn.execute(LOGINS)
        schema.migrate(server.dsn())
        yield server


@dataclass
class World:
    conn: Connection
    kind: str
    ours: UUID
    theirs: UUID
    jobs: dict  # by tenant
    sessions: list

    def session(self, login, tenant=None):
        self.sessions.append(psycopg.connect(self.conn.info.dsn, user=login, autocommit=True))
        act_for(self.sessions[-1], tenant)
        return self.sessions[-1]

    def seen_by(self, session):
        query = "select tenant_id from mdm.v_job where job_kind = %s"
        return {tenant for (tenant,) in session.execute(query, (self.kind,))}


@pytest.fixture
def world(server, request):
    with psycopg.connect(server.dsn(), autocommit=True) as conn:
        kind = f"kind_{value(conn, 'select count(*) from mdm.aa_job_kind')}"
        make_kind(conn, kind)
        ours, theirs = make_tenant(conn), make_tenant(conn)
        jobs = {tenant: enqueue(conn, kind, tenant_id=tenant) for tenant in (None, theirs, ours)}
        world = World(conn, kind, ours, theirs, jobs, [])
        yield world
        for session in world.sessions:
            session.close()


def act_for(session, tenant, *, local=False):
    session.execute("select set_config('app.tenant_id', %s, %s)", (str(tenant or ""), local))


@pytest.mark.parametrize("login", ["app", "runner", "ops"])
def test_session_that_names_a_tenant_sees_only_its_jobs(world, login):
    assert world.seen_by(world.session(login, world.ours)) == {world.ours}


def test_without_a_tenant_the_application_sees_no_tenants_jobs_and_others_see_all(world):
    assert world.seen_by(world.session("app")) == {None}
    assert world.seen_by(world.session("runner")) == set(world.jobs)
    assert world.seen_by(world.session("ops")) == set(world.jobs)


def test_nil_uuid_names_no_tenant(world):
    assert world.seen_by(world.session("app", UUID(int=0))) == {None}
    assert len(claim(world.session("runner", UUID(int=0)), world.kind, limit=10)) == len(world.jobs)


def test_connection_follows_each_change_of_its_tenant_with_a_prepared_statement(world):
    app = world.session("app")
    query = "select j.job_id from unnest(%s::bigint[]) i, mdm.get_job(i) j"
    for tenant in [world.ours, world.theirs, None] * 4:
        with app.transaction():
            act_for(app, tenant, local=True)
            assert app.execute(query, (list(world.jobs.values()),), prepare=True).fetchall() == [(world.jobs[tenant],)]


def test_setting_narrows_a_binding_and_never_widens_it(world):
    other = make_tenant(world.conn)
    enqueue(world.conn, world.kind, tenant_id=other)
    world.conn.execute(
        """with p as (insert into mdm.aa_principal (name, role_name) values ('branch', 'branch') returning id)
           insert into mdm.aa_principal_tenant select id, unnest(%s) from p""",
        ([world.ours, other],),
    )
    assert world.seen_by(world.session("branch")) == {world.ours, other}
    assert world.seen_by(world.session("branch", world.ours)) == {world.ours}
    stray = world.session("branch", world.theirs)
    assert world.seen_by(stray) == set()
    for tenant in world.jobs:
        with pytest.raises(psycopg.Error, match="branch may not enqueue"):
            enqueue(stray, world.kind, tenant_id=tenant)


def test_enqueue_must_match_the_sessions_tenant(world):
    for acting in (world.ours, None):
        app = world.session("app", acting)
        assert enqueue(app, world.kind, tenant_id=acting)
        for tenant in set(world.jobs) - {acting}:
            message = f"app may not enqueue for .* while app.tenant_id is {acting or 'not set'}"
            with pytest.raises(psycopg.Error, match=message):
                enqueue(app, world.kind, tenant_id=tenant)
            batch = Jsonb([{"job_kind": world.kind, "tenant_id": tenant and str(tenant)}])
            with pytest.raises(psycopg.Error, match=message):
                app.execute("select mdm.enqueue_jobs(%s)", (batch,))


def test_refusals_that_the_setting_causes_name_it(world):
    for statement in "pause_kind(%s)", f"send_signal(%s, '1', '{world.theirs}')", "create_tenant(md5(%s)::uuid)":
        with pytest.raises(psycopg.Error, match=f"restricted because app.tenant_id is {world.ours}"):
            world.session("app", world.ours).execute(f"select mdm.{statement}", (world.kind,))
    with pytest.raises(psycopg.Error, match=r"app\.tenant_id is not set.*a login without mdm_producer"):
        world.session("app").execute("select mdm.pause_kind(%s)", (world.kind,))


def test_worker_that_names_a_tenant_claims_only_its_jobs(world):
    assert ids(claim(world.session("runner", world.ours), world.kind, limit=10)) == [world.jobs[world.ours]]


@pytest.mark.parametrize(
    ("statement", "result"),
    [
        ("select mdm.finish_job(%s, %s)", "done"),
        ("select mdm.finish_jobs(array[%s]::bigint[], array[%s]::bigint[])", "done"),
        ("select mdm.fail_job(%s, %s, 'no', false)", "dlq"),
        ("select mdm.release_job(%s, %s)", "pending"),
        ("select mdm.save_step(%s, %s, 'step', '1')", "running"),
    ],
)
def test_call_with_a_lease_ignores_the_setting_and_leaves_it_in_force(world, statement, result):
    runner = world.session("runner")
    for job in claim(runner, world.kind, limit=10):
        with runner.transaction():
            act_for(runner, world.ours, local=True)
            runner.execute(statement, (job["id"], job["lease_no"]))
            assert world.seen_by(runner) == {world.ours}
    assert [status(world.conn, job_id) for job_id in world.jobs.values()] == [result] * 3


def test_lease_does_not_let_the_application_reach_another_tenant(world):
    job = claim_one(world.session("runner", world.theirs), world.kind)
    with pytest.raises(psycopg.Error, match="lease lost"):
        value(world.session("app", world.ours), "select mdm.release_job(%s, %s)", job["id"], job["lease_no"])
    assert status(world.conn, job["id"]) == "running"


def test_sql_job_that_sets_a_tenant_finishes(world):
    world.conn.execute(f"""
        create function public.step(mdm.aa_job) returns boolean
        return set_config('app.tenant_id', '{world.ours}', true) is not null;
        select mdm.set_job_kind('{world.kind}', '{{"step_function": "public.step"}}')""")
    world.session("ops").execute(f"call mdm.run_sql_jobs('{{{world.kind}}}')")
    assert [status(world.conn, job_id) for job_id in world.jobs.values()] == ["done"] * 3


def test_stand_in_keeps_to_the_tenant_and_its_trigger_enqueues_for_none(world):
    insert = "insert into mdm.aa_outbox_event (tenant_id, event_type, object_type) values (%s, 'made', 'thing')"
    world.conn.execute(insert, (world.theirs,))
    app = world.session("app")
    with app.transaction():
        act_for(app, world.ours, local=True)
        app.execute(insert, (world.ours,))
        assert app.execute("select tenant_id from mdm.aa_outbox_event").fetchall() == [(world.ours,)]
    assert app.execute("select from mdm.aa_outbox_event").fetchall() == []
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="row-level security"):
        world.session("app", world.ours).execute(insert, (world.theirs,))
    query = "select tenant_id from mdm.aa_job where job_kind = 'outbox_dispatch' and id > %s"
    assert world.conn.execute(query, (world.jobs[world.ours],)).fetchall() == [(None,), (None,)]


def test_trigger_of_a_bound_login_enqueues_for_the_tenant_that_it_acts_for(world):
    world.conn.execute("create role region login in role mdm_producer; grant insert on mdm.aa_outbox_event to region")
    world.conn.execute(
        """with p as (insert into mdm.aa_principal (name, role_name) values ('region', 'region') returning id)
           insert into mdm.aa_principal_tenant select id, unnest(%s) from p""",
        ([world.ours, world.theirs],),
    )
    insert = "insert into mdm.aa_outbox_event (tenant_id, event_type, object_type) values (%s, 'made', 'thing')"
    for tenant in world.ours, world.theirs:
        world.session("region", tenant).execute(insert, (tenant,))
        assert value(world.conn, "select tenant_id from mdm.aa_job order by id desc limit 1") == tenant


def test_transaction_of_a_bound_login_shares_a_dispatch_only_within_a_tenant(world):
    """The first tenant may be held, or have runners of its own."""
    world.conn.execute("create role area login in role mdm_producer; grant insert on mdm.aa_outbox_event to area")
    world.conn.execute(
        """with p as (insert into mdm.aa_principal (name, role_name) values ('area', 'area') returning id)
           insert into mdm.aa_principal_tenant select id, unnest(%s) from p""",
        ([world.ours, world.theirs],),
    )
    area = world.session("area")
    with area.transaction():
        for tenant in world.ours, world.ours, world.theirs, world.theirs:
            act_for(area, tenant, local=True)
            make_events(area, tenant, 1)
            assert value(area, "select current_setting('app.tenant_id')") == str(tenant)
    query = "select array(select tenant_id from mdm.aa_job where id > %s order by id)"
    assert value(world.conn, query, world.jobs[world.ours]) == [world.ours, world.theirs]


def test_transaction_of_the_application_shares_a_dispatch_between_tenants(world):
    app = world.session("app")
    with app.transaction():
        for tenant in world.ours, world.theirs:
            act_for(app, tenant, local=True)
            make_events(app, tenant, 1)
    assert value(
        world.conn, "select array(select tenant_id from mdm.aa_job where id > %s)", world.jobs[world.ours]
    ) == [None]


def test_another_tenants_entity_type_is_unknown(world):
    world.conn.execute("alter table mdm.ddm_entity_type add tenant_id uuid")
    query = "insert into mdm.ddm_entity_type (type_key, name, tenant_id) values (%(key)s, %(key)s, %(of)s) returning id"
    owners = {"shared": None, "ours": world.ours, "theirs": world.theirs}
    types = {key: world.conn.execute(query, {"key": key, "of": of}).fetchone()[0] for key, of in owners.items()}
    world.conn.execute("grant select, insert on mdm.aa_import, mdm.aa_import_row to app")
    app = world.session("app", world.ours)
    assert value(app, "select entity_types from mdm.import_targets()") == ["ours", "shared"]
    assert value(app, "select mdm.request_reindex(%s, 'shared')", world.ours)
    with pytest.raises(psycopg.Error, match="entity type theirs does not exist"):
        value(app, "select mdm.request_reindex(%s, 'theirs')", world.ours)
    upload = "insert into mdm.aa_import (tenant_id, entity_type_id, status) values (%s, %s, 'pending')"
    app.execute(upload, (world.ours, types["ours"]))
    with pytest.raises(psycopg.Error, match=f"entity type {types['theirs']} does not exist"):
        app.execute(upload, (world.ours, types["theirs"]))
    world.conn.execute("grant insert on mdm.ddm_entity to app; grant select on mdm.ddm_entity_type_attribute to app")
    assert value(app, "select mdm.searchable_keys_for_writer(%s)", types["ours"]) == []
    with pytest.raises(psycopg.Error, match=f"entity type {types['theirs']} does not exist"):
        value(app, "select mdm.searchable_keys_for_writer(%s)", types["theirs"])


def test_application_creates_a_tenant_only_while_it_acts_for_none(world):
    assert value(world.session("app"), "select mdm.create_tenant(gen_random_uuid())") is True
    with pytest.raises(psycopg.Error, match="may not create one"):
        world.session("app", world.ours).execute("select mdm.create_tenant(gen_random_uuid())")


def test_attribute_that_one_tenants_session_changes_is_reindexed_for_all_who_share_it(world):
    world.conn.execute("grant select, update on mdm.ddm_entity_type_attribute to app")
    thing = make_type(world.conn, world.kind, searchable=["name"])
    for tenant in world.ours, world.theirs:
        add_entities(world.conn, tenant, thing, [{"name": "secret"}])
    set_searchable(world.session("app", world.ours), thing, "name", False)
    assert stale(world.conn) == 2
    run_reindexes(world.session("runner"))
    assert stale(world.conn) == 0
