"""The guide and the recipes for an existing platform, block by block, on a platform that belongs to another role."""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace

import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from devkit.demo.clamd import MARKER
from devkit.demo.hooks import SECRET, Hooks, answer, hooks
from devkit.demo.postbox import Postbox, postbox
from doclogins import INSTALLER, as_login
from docpages import Session, blocks
from factories.attachments import running_clamd
from factories.entities import LONG_TEXT
from factories.jobs import Connection, make_due, rows, value, violations
from jobrunner import schema
from jobrunner.errors import SchemaError
from jobrunner.kinds import HANDLERS
from runnerkit import TESTS, run
from servers.cluster import ROOT, PgServer, running_server

GUIDE = blocks(ROOT / "docs/built-in-jobs/platform-tables.md")
[*SETUP, BEFORE_UNINSTALLING] = GUIDE
RECIPES = ROOT / "docs/built-in-jobs/platform-recipes.md"
FILES = TESTS / "hostplatform"
LOGINS = f"""
    create role {INSTALLER} login createrole;
    create role platform login;
    create role platform_app login;
    alter database mdm owner to {INSTALLER};
    create schema mdm authorization platform"""
OUR_LOGINS = """
    create role runner login in role mdm_worker;
    create role indexer login in role mdm_indexer;
    create role ops login in role mdm_admin, mdm_monitor;
    create role clerk login in role mdm_monitor;
    update mdm.aa_principal set role_name = 'clerk' where name = 'clerk';
    grant mdm_producer to platform_app;
    grant execute on function mdm.import_attributes, mdm.create_import, mdm.check_import, mdm.submit_import,
      mdm.import_progress, mdm.import_rejects to platform_app"""
NORD = "md5('Nord')::uuid"
# What the platform owns, by OID, so that a renamed object is still the same.
OBJECTS = """
    select 'relation', oid from pg_class where relowner::regrole::text ~ '^platform'
    union all select 'function', oid from pg_proc where proowner = 'platform'::regrole
    union all select 'label', oid from pg_enum
      where enumtypid in (select oid from pg_type where typowner = 'platform'::regrole)
    union all select 'policy', oid from pg_policy where polname !~ '^aa_job'
    union all select 'trigger', oid from pg_trigger where tgfoid in (
      select oid from pg_proc where proowner = 'platform'::regrole)"""
TABLES = """select oid, relnamespace::regnamespace::text, relname from pg_class
    where relkind = 'r' and relowner::regrole::text ~ '^platform'"""


@dataclass
class Platform:
    """The database, with the servers that its jobs talk to. It also stands in for the logins of a page."""

    server: PgServer
    conn: Connection
    box: Postbox
    consumer: Hooks
    environ: dict[str, str]
    kept: set[tuple[str, int]]

    @property
    def uri(self):
        return self.server.dsn("mdm")

    def name(self, roles):
        return self.server.user if roles == ("superuser",) else roles[0]

    def create_grantees(self, statements):
        """The platform has all that the guide names."""

    def dsn(self, login):
        return as_login(self.uri, login)

    def app_dsn(self):
        tenant_id = value(self.conn, f"select {NORD}")
        return make_conninfo(self.dsn("platform_app"), options=f"-c app.tenant_id={tenant_id}")

    def execute(self, dsn, *statements):
        with psycopg.connect(dsn, autocommit=True) as conn:
            for statement in statements:
                conn.execute(statement.encode())

    def drain(self, *kinds):
        code, _, log = run(self.dsn("runner"), "--kinds", ",".join(kinds or HANDLERS), "--drain", **self.environ)
        assert code == 0, log
        return log

    def column(self, query):
        return [each for (each,) in self.conn.execute(query)]

    def contents(self):
        select = sql.SQL("select to_jsonb(t)::text from {} t order by 1")
        return {oid: self.column(select.format(sql.Identifier(*name))) for oid, *name in self.conn.execute(TABLES)}


def remove_obstacles(platform):
    """Run the SQL of the report as the owners of the objects."""
    with pytest.raises(SchemaError) as raised:
        schema.check(platform.dsn(INSTALLER))
    for statement in re.findall(r"^  (\w.*;)$", str(raised.value), re.MULTILINE):
        platform.execute(platform.dsn(INSTALLER if statement.startswith("create role") else "platform"), statement)


def follow(platform, folder, steps):
    with closing(Session(platform, platform.server.server.bin, folder)) as session:
        for block in steps:
            session.run(block)
            if "migrate --check" in block.text:
                remove_obstacles(platform)


def install(platform, folder, steps):
    follow(platform, folder, steps)
    platform.conn.execute(OUR_LOGINS)


def register_search_vectors(platform):
    [block] = [each for each in blocks(RECIPES.with_name("reindexing.md")) if "weighted_vector" in each.text]
    create, register = block.text.replace("public.", "mdm.").split("\n\n")
    platform.execute(platform.dsn("platform"), create)
    platform.execute(platform.dsn(INSTALLER), register)


@pytest.fixture
def platform(tmp_path_factory):
    """The platform before the guide's first step."""
    folder = tmp_path_factory.mktemp("platform")
    (folder / "good").write_bytes(b"good")
    (folder / "bad").write_bytes(MARKER)
    with ExitStack() as stack:
        clamd = stack.enter_context(running_clamd())
        running = stack.enter_context(running_server())
        server = PgServer(running, str(running.socket_dir), running.port, running.superuser)
        conn = stack.enter_context(psycopg.connect(server.dsn("mdm"), autocommit=True))
        box, port = stack.enter_context(postbox())
        environ = {
            "JOBRUNNER_SMTP_HOST": "127.0.0.1",
            "JOBRUNNER_SMTP_PORT": str(port),
            "JOBRUNNER_SMTP_FROM": "mdm@example.org",
            "JOBRUNNER_SMTP_TLS": "none",
            "JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.0/8",
            "JOBRUNNER_CLAMD": str(clamd),
            "JOBRUNNER_STORAGE_DIR": str(folder),
            "JOBRUNNER_DDL_DSN": as_login(server.dsn("mdm"), "indexer"),
        }
        platform = Platform(server, conn, box, stack.enter_context(hooks()), environ, set())
        conn.execute(LOGINS)
        platform.execute(
            platform.dsn("platform"),
            *((FILES / name).read_text(encoding="utf-8") for name in ("schema.sql", "rows.sql")),
            f"""insert into aa_webhook_endpoint (tenant_id, url, secret)
                values ({NORD}, '{platform.consumer.url()}', '{SECRET}')""",
        )
        platform.kept = set(conn.execute(OBJECTS))
        yield platform


def subjects(platform):
    return sorted(mail["subject"] for mail in platform.box.mails)


def unfinished(platform):
    return rows(platform.conn, "select job_kind, status, last_error from mdm.aa_job where status <> 'done' order by id")


def old_jobs_run_once_more_and_dead_ones_can_be_replayed(platform, folder):
    assert platform.column("select status::text from mdm.platform_aa_job where moved_to is null") == ["done"]
    with psycopg.connect(platform.dsn("clerk")) as clerk:
        assert rows(clerk, "select job_kind from mdm.v_job") == [{"job_kind": "reindex"}]
    platform.drain()
    assert subjects(platform) == ["was pending", "was running"]
    assert platform.column("select last_error from mdm.v_job_dlq") == ["mailbox full"]
    assert violations(platform.conn) == {}
    dead = platform.column("select moved_to from mdm.platform_aa_job where status in ('dlq', 'failed')")
    platform.execute(platform.dsn("ops"), *(f"select mdm.replay_job({job_id})" for job_id in dead))
    follow(platform, folder, [block for block in SETUP if "v_old" in block.text])  # moves nothing twice
    platform.drain("email_send")
    assert subjects(platform) == ["was dlq", "was failed", "was pending", "was running"]


def all_kinds_have_their_effect(platform, folder):
    (folder / "cities.csv").write_text("code,name,population,area\nham,Hamburg,1900000,755.22\nkie,Kiel,,\n")
    arguments = ("import", str(folder / "cities.csv"), "--tenant", "Nord", "--type", "city", "--key", "code")
    code, _, log = run(platform.app_dsn(), *arguments)
    assert code == 0, log
    platform.execute(
        platform.app_dsn(),
        f"select mdm.send_email({NORD}, '{{blocked@example.org, bob@example.org}}', 'new', 'Hallo')",
        f"select mdm.request_reindex({NORD})",
        "select mdm.enqueue_job('cleanup_jobs')",
        f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'new')",
        f"""insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes)
            values ({NORD}, 'good', 4), ({NORD}, 'bad', {len(MARKER)})""",
        "update mdm.ddm_entity_type_attribute set sortable = true where attribute_key = 'population'",
        "update mdm.ddm_entity_type set is_external_source_target = true",
    )
    platform.drain()
    assert unfinished(platform) == []
    column = platform.column
    assert set(column("select job_kind from mdm.aa_job")) == set(HANDLERS)
    assert set(platform.box.addressees) == {"ada@example.org", "bob@example.org"}
    assert sorted(each.body["type"] for each in platform.consumer.received) == ["new", "was pending"]
    assert dict(platform.conn.execute("select event_type, status::text from mdm.platform_outbox_event").fetchall()) == {
        **{f"was {status}": status for status in ("dispatched", "failed", "skipped")},
        **dict.fromkeys(["new", "was pending"], "dispatched"),
    }
    assert column("select virus_scan_status::text from mdm.ddm_attachment order by storage_key") == [
        "infected",
        "clean",
    ]
    imported = [{"name": "Hamburg", "population": 1900000, "area": 755.22}]
    assert column("select attributes from mdm.ddm_entity where entity_key = 'ham'") == imported
    assert column("select count(*) from mdm.ddm_entity_version") == [3]
    assert column("select id from mdm.ddm_entity where entity_key = 'ham'")[0].version == 7
    weighted = "select entity_key from mdm.ddm_entity where search_vector @@ 'häuser:A'"
    assert column(weighted) == ["ber"]
    assert column("select index_status::text from mdm.ddm_entity_type_attribute where sortable") == ["active"]
    assert column("select gin_index_status::text from mdm.ddm_entity_type") == ["active"]
    actions = set(column("select action::text from mdm.audit_trail"))
    assert {"job_done", "email_sent", "email_suppressed", "attachment_scanned"} <= actions
    actors = "select p.name from mdm.audit_trail join mdm.aa_principal p on p.id = principal_id where login = 'runner'"
    assert set(column(actors)) == {"job runner"}
    assert_healthy(platform)


def assert_healthy(platform):
    assert violations(platform.conn) == {}
    code, out, _ = run(platform.dsn("ops"), "doctor", "--json")
    assert code == 0, [each for each in json.loads(out) if each["state"] == "fail"]


def history_names_who_asked(platform):
    [job_id] = platform.column("select id from mdm.aa_job where job_kind = 'bulk_import'")
    edit = "update mdm.ddm_entity set attributes = attributes where entity_key = 'ham'"
    platform.execute(platform.app_dsn(), f"set mdm.job_id = {job_id}", edit)
    versions = platform.conn.execute("select job_id, requested_by from mdm.ddm_entity_version order by id offset 1")
    assert versions.fetchall() == [(job_id, "platform_app"), (job_id, "platform_app"), (None, "platform_app")]


def dead_delivery_marks_the_platforms_event_as_failed(platform):
    platform.consumer.answers["/ok"] = answer(400)
    event = f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'refused')"
    platform.execute(platform.app_dsn(), event)
    platform.drain("outbox_dispatch")
    platform.conn.execute("""
        update mdm.aa_webhook_delivery set attempts = 1000, available_at = now() where status = 'failed';
        select mdm.enqueue_job('outbox_dispatch')""")  # days later, at its last attempt
    platform.drain("outbox_dispatch")
    status = "select status::text from mdm.platform_outbox_event where event_type = 'refused'"
    assert platform.column(status) == ["failed"]
    del platform.consumer.answers["/ok"]
    [endpoint] = platform.column("select id from mdm.aa_webhook_endpoint")
    platform.execute(platform.dsn("ops"), f"select mdm.replay_deliveries('{endpoint}')")
    platform.drain("outbox_dispatch")
    assert platform.column(status) == ["dispatched"]
    events = platform.column("select id from mdm.aa_outbox_event order by id")
    assert run(platform.dsn("ops"), "webhooks", "resend", str(endpoint), f"--event={events[-1]}", "--yes")[0] == 0
    latest = f"select status from mdm.list_webhook_deliveries('{endpoint}', p_limit => 1)"
    assert platform.column(latest) == ["pending"]
    platform.drain("outbox_dispatch")
    assert platform.column(latest) == ["delivered"]
    assert platform.column(status) == ["dispatched"]
    assert platform.column("select id from mdm.aa_outbox_event order by id") == events


def outbox_is_fed_once_for_each_statement(platform):
    counts = "select (select count(*) from mdm.aa_job), (select count(*) from mdm.aa_outbox_event)"
    insert = f"""insert into mdm.platform_outbox_event (tenant_id, event_type, status)
        select {NORD}, 'many', '{{}}' from generate_series(1, 5)"""
    update = "update mdm.platform_outbox_event set status = 'pending' where event_type = 'many'"
    for statement, new_jobs in (insert.format("pending"), 1), (insert.format("skipped"), 0), (update, 1), (update, 0):
        jobs, events = platform.conn.execute(counts).fetchone()
        platform.execute(platform.app_dsn(), statement)
        assert platform.conn.execute(counts).fetchone() == (jobs + new_jobs, events + 5 * new_jobs)
    platform.drain("outbox_dispatch")
    assert [each.body["type"] for each in platform.consumer.received].count("many") == 10


def jobs_wait_for_a_policy_that_was_dropped(platform):
    tables = {
        "email_send": "aa_email_log",
        "bulk_import": "ddm_entity",
        "reindex": "ddm_entity",
        "outbox_dispatch": "aa_webhook_endpoint",
        "virus_scan": "ddm_attachment",
    }
    platform.execute(
        platform.app_dsn(),
        f"select mdm.send_email({NORD}, '{{bob@example.org}}', 'late', 'Hallo')",
        f"select mdm.request_reindex({NORD})",
        f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'late')",
        "update mdm.ddm_attachment set virus_scan_status = 'pending' where storage_key = 'bad'",
        "update mdm.aa_import set status = 'pending'",
    )
    owner = platform.dsn("platform")
    platform.execute(owner, *(f"drop policy mdm_jobs on mdm.{table}" for table in set(tables.values())))
    platform.drain()
    failed = [each for each in unfinished(platform) if each["last_error"]]  # a dispatch may be waiting for its time
    assert {(each["job_kind"], each["status"]) for each in failed} == {(kind, "pending") for kind in tables}
    policies = set()
    for each in failed:
        policy = f"create policy mdm_jobs on mdm.{tables[each['job_kind']]} to mdm_owner using (true);"
        assert policy in each["last_error"]
        policies.add(policy)
    platform.execute(owner, *policies)
    make_due(platform.conn, *platform.column("select id from mdm.aa_job where status = 'pending'"))
    platform.drain()
    assert unfinished(platform) == []
    assert "late" in subjects(platform)
    assert platform.column("select virus_scan_status::text from mdm.ddm_attachment where storage_key = 'bad'") == [
        "infected"
    ]


def gin_index_moves_to_a_key_with_the_tenant(platform, folder):
    built = "select indexname from pg_indexes where tablename = 'ddm_entity' and indexdef ~ 'jsonb_path_ops'"
    [old] = platform.column(built)
    platform.conn.execute(f"alter table mdm.ddm_entity_type add tenant_id uuid default {NORD}")
    follow(platform, folder, recipes("Types for each tenant"))
    enqueue = """select mdm.enqueue_job('gin_backfill', jsonb_build_object('type_key', {}), p_lock_key => 'ddm_entity')
        from mdm.ddm_entity_type"""
    platform.execute(platform.app_dsn(), enqueue.format("type_key"), enqueue.format("local_key"))
    platform.drain("gin_backfill")
    assert [each for each in unfinished(platform) if each["job_kind"] == "gin_backfill"] == []
    [new] = platform.column(built)
    assert new != old


def text_attributes_lose_their_index_and_can_be_long(platform, folder):
    owner = platform.dsn("platform")
    built = "select substring(indexname from 'memo_[a-z]+') from pg_indexes where indexname ~ 'memo_' order by 1"
    platform.execute(
        owner,
        """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable)
           values (md5('city')::uuid, 'memo_long', 'text', true), (md5('city')::uuid, 'memo_short', 'string', true)""",
    )
    platform.drain("index_sync")
    save = f"""update mdm.ddm_entity set attributes = attributes || '{{"memo_long": "{LONG_TEXT}"}}'"""
    with pytest.raises(psycopg.errors.ProgramLimitExceeded):
        platform.execute(platform.app_dsn(), save)
    follow(platform, folder, recipes("Long text attributes"))
    platform.drain("index_sync")
    assert platform.column(built) == ["memo_short"]
    platform.execute(platform.app_dsn(), save)
    platform.execute(owner, "update mdm.ddm_entity_type_attribute set data_type = 'text' where attribute_key ~ 'memo'")
    platform.drain("index_sync")
    assert platform.column(built) == []


def test_guide_leads_to_a_working_system_and_nothing_of_the_platform_is_lost(platform, tmp_path):
    install(platform, tmp_path, SETUP)
    register_search_vectors(platform)
    old_jobs_run_once_more_and_dead_ones_can_be_replayed(platform, tmp_path)
    all_kinds_have_their_effect(platform, tmp_path)
    history_names_who_asked(platform)
    outbox_is_fed_once_for_each_statement(platform)
    dead_delivery_marks_the_platforms_event_as_failed(platform)

    objects, contents = set(platform.conn.execute(OBJECTS)), platform.contents()
    assert platform.kept <= objects
    platform.execute(platform.dsn(INSTALLER), schema.plain_sql())
    schema.migrate(platform.dsn(INSTALLER))
    assert set(platform.conn.execute(OBJECTS)) == objects
    assert platform.contents() == contents
    jobs_wait_for_a_policy_that_was_dropped(platform)
    gin_index_moves_to_a_key_with_the_tenant(platform, tmp_path)
    text_attributes_lose_their_index_and_can_be_long(platform, tmp_path)

    objects, contents = set(platform.conn.execute(OBJECTS)), platform.contents()
    follow(platform, tmp_path, [BEFORE_UNINSTALLING])
    code, _, log = run(platform.dsn(INSTALLER), "uninstall", "--yes")
    assert code == 0, log
    assert platform.column("select to_regclass('mdm.aa_job')") == [None]
    assert set(platform.conn.execute(OBJECTS)) == objects
    assert platform.contents() == contents
    platform.execute(
        platform.app_dsn(),
        f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'afterwards')",
        "update mdm.ddm_entity set attributes = attributes",
    )


def recipes(*headings):
    """Return the blocks under these headings."""
    lines = RECIPES.read_text(encoding="utf-8").splitlines()
    found = {}
    for block in blocks(RECIPES):
        heading = next(line for line in reversed(lines[: block.line]) if line.startswith("#"))
        found.setdefault(heading.lstrip("# "), []).append(block)
    return [block for heading in headings for block in found[heading]]


def on_renamed_tables(block):
    lines = (line.replace("on mdm.ddm_entity_type", "on mdm.platform_entity_type") for line in block.lines)
    return replace(block, lines=tuple(lines))


def all_kinds_work_on_adapted_tables(platform, folder):
    column = platform.column
    [city] = column(f"select 'city_' || {NORD}")
    (folder / "cities.csv").write_text("code,name\nber,Berlin\nham,Hamburg\n")
    arguments = ("import", str(folder / "cities.csv"), "--tenant", "Nord", "--type", city, "--key", "code")
    code, _, log = run(platform.app_dsn(), *arguments)
    assert code == 0, log
    platform.drain("bulk_import")
    platform.execute(
        platform.app_dsn(),
        f"select mdm.send_email({NORD}, '{{blocked@example.org, bob@example.org}}', 'new', 'Hallo')",
        f"select mdm.request_reindex({NORD}, '{city}')",
        f"insert into mdm.ddm_attachment (tenant_id, object_path, size_bytes) values ({NORD}, 'good', 4)",
        "update mdm.platform_entity_type_attribute set sortable = true where attribute_key = 'population'",
        "update mdm.platform_entity_type set is_external_source_target = true where deleted_at is null",
    )
    platform.drain()
    assert [each["status"] for each in unfinished(platform)] == ["dlq", "failed"]  # as they were moved
    assert set(platform.box.addressees) == {"ada@example.org", "bob@example.org"}
    assert column("select to_address from mdm.platform_email_log where status = 'suppressed'") == [
        "blocked@example.org"
    ]
    assert column("select status::text from mdm.aa_webhook_delivery") == ["delivered"]
    assert column("select virus_scan_status::text from mdm.ddm_attachment") == ["clean"]
    found = "select entity_key from mdm.ddm_entity where search_vector @@ 'berlin | hamburg' order by 1"
    assert column(found) == ["ber", "ham"]
    assert column("select index_status::text from mdm.ddm_entity_type_attribute where sortable") == ["active"]
    assert column("select gin_index_status::text from mdm.ddm_entity_type") == ["active", "active"]
    assert "local_key" not in value(platform.conn, "select pg_get_viewdef('mdm.v_reindex_progress')")
    assert_healthy(platform)


def view_of_endpoints_may_have_the_optional_columns(platform):
    view = value(platform.conn, "select pg_get_viewdef('mdm.aa_webhook_endpoint')")
    view = view.replace("FROM", ", jsonb_build_object('X-Key', 'k') as headers, 1 as max_concurrency from")
    platform.execute(
        platform.dsn("platform"),
        f"create or replace view mdm.aa_webhook_endpoint as {view}",
        f"insert into mdm.platform_outbox_event (tenant_id, event_type) select {NORD}, 'x' from generate_series(1, 9)",
    )
    platform.drain("outbox_dispatch")
    assert [each.headers.get("x-key") for each in platform.consumer.received] == [None, *["k"] * 9]
    limit = "select e.max_concurrency from mdm.webhook_subscription s, mdm._read_endpoint(s.id) e"
    assert platform.column(limit) == [1]


def soft_deletion_keeps_its_rules(platform):
    owner = platform.dsn("platform")
    deleted = "select deleted_key from mdm.ddm_entity where attributes ->> 'name' = 'deleted' order by 1"
    assert platform.column(deleted) == ["ber", "ham", "kie"]
    restore = "update mdm.ddm_entity set deleted_at = null where deleted_key = '{}'"
    with pytest.raises(psycopg.errors.UniqueViolation):
        platform.execute(owner, restore.format("ham"))
    with pytest.raises(psycopg.errors.CheckViolation):
        platform.execute(owner, "update mdm.ddm_entity set entity_key = null")
    platform.execute(
        owner, "update mdm.ddm_entity set deleted_at = now() where entity_key = 'ham'", restore.format("kie")
    )
    assert set(platform.column("select entity_key from mdm.ddm_entity")) == {"ber", "kie", None}

    built = "select count(*) from pg_indexes where tablename = 'ddm_entity' and indexdef ~ 'attributes'"
    assert platform.column(built) == [3]
    platform.execute(
        owner,
        "update mdm.platform_entity_type_attribute set deleted_at = now(), sortable = false where sortable",
        "update mdm.platform_entity_type set deleted_at = now(), is_external_source_target = false",
    )
    platform.drain("index_sync", "gin_backfill")
    assert platform.column(built) == [0]


def views_return_after_a_change_of_type(platform, folder):
    views = "select relname, relowner, unnest(relacl)::text from pg_class where relkind = 'v'"
    before = set(platform.conn.execute(views))
    follow(platform, folder, recipes("Change the type of a column"))
    assert set(platform.conn.execute(views)) == before


def grants_reach_only_the_platforms_tables(platform, folder):
    for objects in "select on all tables", "execute on all functions":
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            platform.execute(platform.dsn("platform"), f"grant {objects} in schema mdm to platform_app")
    platform.conn.execute("""
        revoke select on mdm.ddm_entity from platform_app;
        revoke execute on function mdm.current_tenant from public""")
    readable = "select relname from pg_class where has_table_privilege('platform_app', oid, 'select')"
    before = set(platform.column(readable))
    follow(platform, folder, recipes("Grant on all your tables"))
    assert set(platform.column(readable)) - before == {"ddm_entity", "aa_webhook_delivery"}
    platform.execute(platform.app_dsn(), "select mdm.current_tenant()")


def backups_are_complete(platform, folder):
    def dump(login, *options):
        command = [platform.server.server.bin / "pg_dump", *options, platform.dsn(login)]
        done = subprocess.run(command, capture_output=True, encoding="utf-8", check=False)
        return done.stderr or re.sub(r"(?m)^(\\(un)?restrict|SET row_security) .*", "", done.stdout)

    whole = dump(platform.server.user)
    assert "Hamburg" in whole
    assert "permission denied" in dump("platform")
    follow(platform, folder, recipes("Back up the database"))
    assert dump("backup") == whole
    platform.conn.execute(f"grant platform to {INSTALLER}")
    assert dump(INSTALLER, "--enable-row-security") == whole


@pytest.mark.parametrize("late", [False, True], ids=["before installing", "after installing"])
def test_recipes_make_other_tables_work(platform, tmp_path, late):
    platform.execute(platform.dsn("platform"), (FILES / "misfits.sql").read_text(encoding="utf-8"))
    endpoints, *cascade = recipes("A view for the endpoints")
    required = [*recipes("Columns with other names", "Deleted entities"), endpoints]
    views = recipes("Suppressed addresses with capitals", "Types for each tenant", "Deleted types and attributes")
    job_table, *guide = (block for block in SETUP if "blocked_recipient" not in block.text)
    if late:
        install(platform, tmp_path, [job_table, *required, *guide, *cascade, *views])
        remove_obstacles(platform)
        schema.migrate(platform.dsn(INSTALLER))
    else:
        install(platform, tmp_path, [job_table, *required, *views, *map(on_renamed_tables, guide), *cascade])
        views_return_after_a_change_of_type(platform, tmp_path)
    grants_reach_only_the_platforms_tables(platform, tmp_path)
    all_kinds_work_on_adapted_tables(platform, tmp_path)
    view_of_endpoints_may_have_the_optional_columns(platform)
    soft_deletion_keeps_its_rules(platform)
    backups_are_complete(platform, tmp_path)
    platform.conn.execute("delete from mdm.aa_outbox_event")
    assert platform.column("select count(*) from mdm.aa_webhook_delivery") == [0]
