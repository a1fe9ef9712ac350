"""The owner of schema mdm keeps its grants, dumps and diffs, and none of them opens other tenants' rows."""

import json
from dataclasses import dataclass

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import Connection, value
from factories.outbox import make_dead_delivery
from hostplatform.owner import dump_schema, grant_on_all_tables, proposed_changes, reflect
from installed import notices_of
from jobrunner import schema
from releases.versions import RELEASED, printed_by
from runnerkit import run

OWNER, APP = "test_schema_owner", "test_mdm_producer"
NORD = "00000000-0000-0000-0000-00000000000a"
PLATFORM = f"""
    create function mdm.tenant_setting() returns text return 'app.tenant_id';
    create table mdm.subscription (
      id uuid primary key default gen_random_uuid(), tenant_id uuid, url text, secret text, event_types text[],
      is_active boolean default true, failures int default 0, paused_until timestamptz);
    create table mdm.aa_email_suppression (tenant_id uuid, address text);
    alter table mdm.subscription enable row level security;
    alter table mdm.aa_email_suppression enable row level security;
    create policy tenant on mdm.subscription using (tenant_id::text = current_setting('app.tenant_id', true));
    create policy mdm_jobs on mdm.subscription to mdm_owner using (true);
    create policy mdm_jobs on mdm.aa_email_suppression to mdm_owner using (true);
    grant select, insert on mdm.subscription to {APP};
    insert into mdm.subscription (tenant_id, url, secret)
    values ('{NORD}', 'https://nord.example', 'bm9yZA=='), (gen_random_uuid(), 'https://sued.example', 'c3VlZA==');
    create view mdm.aa_webhook_endpoint as
    select id, tenant_id, url, secret, event_types, is_active as enabled, failures, paused_until
    from mdm.subscription"""
AS_INVOKER = """
    alter view mdm.aa_webhook_endpoint set (security_invoker);
    grant select, update (is_active, failures, paused_until) on mdm.subscription to mdm_owner"""
RIGHTS = """
    select coalesce(array_agg(c.relname || ' ' || p.name order by c.relname, p.name), '{}')
    from pg_class c
    cross join unnest('{select, insert, update, delete, truncate, references, trigger}'::text[]) p (name)
    where c.relnamespace = 'mdm'::regnamespace and c.relkind in ('r', 'p', 'v', 'S')
      and c.relowner <> 'test_schema_owner'::regrole and has_table_privilege(%s, c.oid, p.name)"""
PUBLIC = ["aa_job_mark select", "aa_job_mark_id select"]


@dataclass
class Database:
    dsn: str
    admin: Connection
    owner: Connection

    def login(self, name):
        return make_conninfo(self.dsn, user=name)

    def admit(self):
        return value(self.admin, "select mdm.admit_schema_owner()")

    def rights_on_ours(self, role):
        return value(self.admin, RIGHTS, role)

    def findings(self, check):
        return [each["found"] for each in json.loads(run(self.dsn, "doctor", "--json")[1]) if each["check"] == check]


@pytest.fixture
def platform(empty_dsn, connect, template):
    """A platform with tenant policies, before the installation. The template has created our roles."""
    admin = connect(dsn=empty_dsn)
    admin.execute(f"create role {OWNER} login; create schema mdm authorization {OWNER}")
    with psycopg.connect(empty_dsn, user=OWNER, autocommit=True) as owner:
        owner.execute(PLATFORM)
        yield Database(empty_dsn, admin, owner)
    admin.execute(f"reassign owned by {OWNER} to current_user; drop owned by {OWNER}; drop role {OWNER}")


@pytest.fixture
def adopted(platform):
    platform.owner.execute(AS_INVOKER)
    schema.migrate(platform.dsn)
    return platform


def test_grant_and_dump_work_and_open_nothing(adopted, connect, pg_server):
    grant_on_all_tables(adopted.login(OWNER), APP)
    assert adopted.rights_on_ours(APP) == PUBLIC
    app = connect(dsn=adopted.login(APP), options=f"-c app.tenant_id={NORD}")
    assert value(app, "select array_agg(secret) from mdm.aa_webhook_endpoint") == ["bm9yZA=="]
    assert dump_schema(pg_server.server.bin, adopted.login(OWNER)) == dump_schema(pg_server.server.bin, adopted.dsn)
    assert not value(adopted.admin, "select has_column_privilege('mdm_owner', 'mdm.subscription', 'url', 'update')")
    assert adopted.findings("access") == []
    assert adopted.findings("isolation") == []

    views = value(adopted.admin, "select array_agg(viewname::text) from pg_views where viewowner ~ '^mdm_'")
    rights = [each.split() for each in adopted.rights_on_ours(OWNER)]
    assert {right for name, right in rights if name in views} == {"references"}
    assert {right for name, right in rights if name not in views} == {"select"}


def test_operators_read_every_view_beside_an_invoker_view(adopted, connect):
    adopted.admin.execute("select mdm.create_tenant(%s, 'Nord')", [NORD])
    make_dead_delivery(adopted.admin, value(adopted.admin, "select id from mdm.subscription where url ~ 'nord'"))
    monitor = connect(dsn=adopted.dsn, role="mdm_monitor")
    assert value(monitor, "select url from mdm.v_webhook_dlq") == "https://nord.example"
    readable = """select oid::regclass from pg_class
        where relnamespace = 'mdm'::regnamespace and relkind = 'v' and has_table_privilege(oid, 'select')"""
    for (view,) in monitor.execute(readable).fetchall():
        monitor.execute(f"table {view}")


@pytest.mark.quick
def test_access_is_withheld_for_as_long_as_something_would_open(adopted):
    admin = adopted.admin
    notices = notices_of(admin)
    admitted = adopted.rights_on_ours(OWNER)
    force = "alter table mdm.subscription force row level security"
    no_producers = """do $$ declare r regrole; begin
        for r in select member from pg_auth_members where roleid = 'mdm_producer'::regrole loop
          execute format('revoke mdm_producer from %s', r);
        end loop; end $$"""
    unguarded = "alter table mdm.aa_email_suppression disable row level security"
    for change, reason in {
        "alter view mdm.aa_webhook_endpoint reset (security_invoker)": "aa_webhook_endpoint, a view without",
        unguarded: "aa_email_suppression, which has no row-level security",
        f"{unguarded}; revoke all on mdm.subscription from {APP}": "aa_email_suppression, which has no",
        f"grant mdm_producer to {OWNER}": f"{OWNER} has mdm_producer",
        f"grant {OWNER} to {APP}": f"{APP} has mdm_producer",
        f"grant mdm_platform to {OWNER}": "which belongs to mdm jobs",
        f"{force}; {no_producers}": "subscription forces its policies",
    }.items():
        with admin.transaction(force_rollback=True):
            admin.execute(change)
            assert reason in value(admin, "select problem from mdm.isolation_problems()")
            assert reason in adopted.admit()
            assert reason in notices.pop()
            assert not value(admin, "select has_table_privilege(%s, 'mdm.aa_job_step', 'select')", OWNER)
            assert value(admin, "select count(*) from mdm.isolation_problems()") == 0
    for harmless in force, f"{unguarded}; grant select on mdm.aa_email_suppression to {APP}":
        with admin.transaction(force_rollback=True):
            admin.execute(harmless)
            assert adopted.admit() is None
            assert adopted.rights_on_ours(OWNER) == admitted

    admin.execute(f"grant insert on mdm.aa_import to {OWNER}; alter schema mdm owner to current_user")
    assert adopted.admit() is None
    assert adopted.rights_on_ours(OWNER) == ["aa_import insert", "aa_import select", *PUBLIC]


def test_upgrade_keeps_the_grant_failing_until_an_old_view_is_converted(platform):
    platform.admin.execute(printed_by(RELEASED[-1]).encode())
    platform.admin.execute(f"grant select on mdm.aa_job to {OWNER}")
    schema.migrate(platform.dsn)
    assert platform.rights_on_ours(OWNER) == ["aa_job select", *PUBLIC]
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        grant_on_all_tables(platform.login(OWNER), APP)
    assert platform.findings("isolation") == []

    platform.owner.execute("alter view mdm.aa_webhook_endpoint set (security_invoker)")
    schema.migrate(platform.dsn)
    grant_on_all_tables(platform.login(OWNER), APP)
    assert platform.rights_on_ours(APP) == PUBLIC
    platform.admin.execute("set role mdm_owner")
    assert platform.admin.execute("update mdm.aa_webhook_endpoint set enabled = not enabled").rowcount == 2
    platform.admin.execute("reset role")


def test_grant_opens_no_view_that_would_bypass_a_later_policy(platform):
    platform.owner.execute("""
        drop function mdm.tenant_setting;
        alter table mdm.subscription disable row level security;
        alter table mdm.aa_email_suppression disable row level security""")
    schema.migrate(platform.dsn)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        grant_on_all_tables(platform.login(OWNER), APP)
    platform.owner.execute(AS_INVOKER)
    assert platform.admit() is None


def test_diff_proposes_only_the_platforms_own_changes(platform):
    platform.owner.execute(f"""{AS_INVOKER};
        create table mdm.ddm_entity (id uuid primary key default gen_random_uuid(), tenant_id uuid, entity_type_id uuid,
          attributes jsonb, entity_key text, updated_at timestamptz, search_vector tsvector,
          unique (tenant_id, entity_type_id, entity_key))""")
    models = reflect(platform.login(OWNER))
    notices = []
    platform.admin.add_notice_handler(lambda notice: notices.append(notice.message_hint or ""))
    platform.admin.execute(schema.plain_sql().encode())
    schema.migrate(platform.dsn)
    advised = [hint.partition("no writes: ")[2] for hint in notices if "no writes: " in hint]
    assert advised
    for statement in advised:
        platform.owner.execute(statement)
    names = "mdm._attribute_index_name(gen_random_uuid(), 'name'), mdm._gin_index_name('city')"
    for name in platform.admin.execute(f"select {names}").fetchone():
        platform.owner.execute(f"create index {name} on mdm.ddm_entity ((attributes ->> 'name'))")
    assert proposed_changes(platform.login(OWNER), models) == []
    with_ours = reflect(platform.login(OWNER), only=["subscription", "aa_email_suppression", "ddm_entity", "aa_tenant"])
    assert proposed_changes(platform.login(OWNER), with_ours) == []
    assert proposed_changes(platform.login(OWNER), [with_ours]) == []

    platform.owner.execute(
        "create table mdm.aa_job_title (); create index ix_entity_key on mdm.ddm_entity (entity_key)"
    )
    proposed = {(action, item.name) for action, item in proposed_changes(platform.login(OWNER), models)}
    assert proposed == {("remove_table", "aa_job_title"), ("remove_index", "ix_entity_key")}


def test_diff_proposes_nothing_without_roles(owner_dsn, connect):
    connect(dsn=owner_dsn).execute("create schema mdm; create table mdm.invoice (id int primary key)")
    models = reflect(owner_dsn)
    schema.migrate(owner_dsn, engine_only=True, no_roles=True)
    assert proposed_changes(owner_dsn, models) == []
