"""The application's writes take a shortcut while our policy is in place, and never act on rows that a policy hides."""

from uuid import UUID

import psycopg
import pytest

from factories.entities import make_type
from factories.jobs import make_kind, refused
from installed import bind_to_tenant
from jobrunner import schema
from planner.plans import watching
from servers.cluster import running_server
from sessions import background, result, wait_until_blocked

pytestmark = pytest.mark.quick

OURS, THEIRS = UUID(int=1), UUID(int=2)
TABLES = ("aa_principal", "aa_principal_tenant", "aa_audit_log", "ddm_entity_type", "ddm_entity_type_attribute")
PLATFORM = f"""
    create function mdm.tenant_setting() returns text return 'app.tenant_id';
    insert into mdm.aa_tenant (id) values ('{OURS}'), ('{THEIRS}');
    alter table mdm.ddm_entity_type add tenant_id uuid;
    create policy open on mdm.aa_outbox_event using (true);
    create policy open on mdm.ddm_entity using (true);
    create role app login in role mdm_producer;
    create role branch login in role app;
    grant insert on mdm.aa_outbox_event, mdm.ddm_entity to app;
    grant select on mdm.ddm_entity_type_attribute to app"""
SECURE = "alter table mdm.{0} enable row level security; create policy ours on mdm.{0} to mdm_owner using (true)"
HIDE = "create policy narrow on mdm.{} as restrictive using (false)"

ENQUEUE = "select mdm.enqueue_job('sync', p_tenant_id => %(tenant)s)"
EVENT = "insert into mdm.aa_outbox_event (tenant_id, event_type) values (%(tenant)s, 'made')"
ENTITY = """insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
    values (%(tenant)s, %(type)s, gen_random_uuid(), '{"name": "Ben"}')"""
KEYS = "select mdm.searchable_keys_for_writer(%(type)s)"
# What would go wrong if the table were taken for empty: the login, its statement, and the table.
HARMS = {
    "job for any tenant": ("branch", ENQUEUE, "aa_principal_tenant"),
    "job as the unknown principal": ("branch", ENQUEUE, "aa_principal"),
    "job with another actor": ("app", ENQUEUE, "aa_principal"),
    "dispatch without a tenant": ("branch", EVENT, "aa_principal_tenant"),
    "keys for an unbound login": ("branch", KEYS, "aa_principal_tenant"),
    "keys for the unknown principal": ("branch", KEYS, "aa_principal"),
    "keys of a type without an owner": ("app", KEYS, "ddm_entity_type"),
    "empty vector": ("app", ENTITY, "ddm_entity_type_attribute"),
}


@pytest.fixture(scope="module")
def platform():
    """Yield a superuser's session, and each tenant's entity type. The login `branch` is bound."""
    with running_server(migrated=True) as server, psycopg.connect(server.dsn(), autocommit=True) as conn:
        conn.execute(PLATFORM)
        for table in TABLES:
            conn.execute(SECURE.format(table))
        schema.migrate(server.dsn())
        make_kind(conn, "sync")
        bind_to_tenant(conn, "branch", OURS)
        types = {tenant: make_type(conn, f"of_{tenant.int}", searchable=["name"]) for tenant in (OURS, THEIRS)}
        for tenant, type_id in types.items():
            conn.execute("update mdm.ddm_entity_type set tenant_id = %s where id = %s", (tenant, type_id))
        yield conn, types


@pytest.fixture
def owner(platform):
    conn, _ = platform
    yield conn
    for table in TABLES:
        conn.execute(f"drop policy if exists narrow on mdm.{table}")


@pytest.fixture
def writer(platform, owner):
    """Return a function that logs in, and writes once, so that the session has cached all that it can."""
    sessions = []

    def log_in(login, statement):
        session = psycopg.connect(owner.info.dsn, user=login, autocommit=True)
        sessions.append(session)
        session.execute(f"set app.tenant_id = '{OURS}'")

        def write(tenant=OURS):
            return session.execute(statement, {"tenant": tenant, "type": platform[1][tenant]})

        write()
        return session, write

    yield log_in
    for session in sessions:
        session.close()


@pytest.mark.parametrize("harm", HARMS)
def test_write_is_refused_once_a_policy_hides_rows(owner, writer, harm):
    login, statement, table = HARMS[harm]
    session, write = writer(login, statement)
    owner.execute(HIDE.format(table))
    with refused("MJ007", match=f"hides rows of mdm.{table} "):
        write()
    session.execute("set row_security = off")
    with refused("42501", match="row-level security"):
        write()


@pytest.mark.parametrize("harm", HARMS)
def test_write_is_refused_by_a_policy_that_it_has_waited_for(owner, writer, harm):
    login, statement, table = HARMS[harm]
    session, write = writer(login, statement)
    with owner.transaction():
        owner.execute(HIDE.format(table))
        writing = background(write)
        wait_until_blocked(owner, session, writing)
    with refused("MJ007", match=f"hides rows of mdm.{table} "):
        result(writing)


@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
@pytest.mark.parametrize("harm", HARMS)
def test_write_is_refused_by_a_policy_that_is_newer_than_its_snapshot(owner, writer, harm, isolation):
    login, statement, table = HARMS[harm]
    session, write = writer(login, statement)
    session.execute(f"begin isolation level {isolation}; select 1")
    owner.execute(HIDE.format(table))
    with refused("40001", match=f"a policy on mdm.{table} has changed"):
        write()


@pytest.mark.parametrize("harm", HARMS)
def test_policy_cannot_change_between_a_write_and_its_commit(owner, writer, harm):
    login, statement, table = HARMS[harm]
    session, write = writer(login, statement)
    with session.transaction():
        write()
        with refused("55P03"), owner.transaction():
            owner.execute(f"set local lock_timeout = 1; {HIDE.format(table)}")


@pytest.mark.parametrize("login", ["app", "branch"])
def test_another_tenants_keys_stay_unknown_with_and_without_our_policy(owner, writer, login):
    _, read_keys = writer(login, KEYS)
    assert read_keys().fetchall() == [(["name"],)]
    with refused("MJ005", match="does not exist"):
        read_keys(THEIRS)
    owner.execute("create policy narrow on mdm.ddm_entity_type as restrictive using (type_key = 'of_1')")
    with refused("MJ007", match="hides rows of mdm.ddm_entity_type "):
        read_keys(THEIRS)


@pytest.mark.parametrize("statement", [ENQUEUE, EVENT, ENTITY], ids=["enqueue", "event", "entity"])
def test_write_needs_no_full_check_while_our_policy_is_in_place(platform, owner, statement):
    with owner.transaction(force_rollback=True), watching(owner) as watch:
        owner.execute(f"set local app.tenant_id = '{OURS}'; set local session authorization app")
        owner.execute(statement, {"tenant": OURS, "type": platform[1][OURS]})
        owner.execute("reset session authorization")
    assert any("pg_policy" in plan for plan in watch.plans)
    assert [plan for plan in watch.plans if '"Relation Name": "pg_class"' in plan] == []
