"""What the file of `jobrunner migrate --plan` does to a platform's triggers and functions, and how it takes locks."""

import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

import hostplatform
from devkit.plan_answers import accept_suggestions
from jobrunner.schema.plan import plan
from runnerkit import run
from servers.cluster import running_server

NORTH = "aaaaaaaa-0000-0000-0000-000000000001"
STEWARD = "aaaaaaaa-1111-0000-0000-000000000001"
ROLES = """
    create role plat_owner login;
    create role plat_app login;
    create role editor login;
    create role installer login createrole in role plat_owner;
    alter database mdm owner to plat_owner"""
# Each trigger logs its name in another schema, which only the application's search path finds.
TRIGGERS = {
    "before_row": "trigger before_row before update on mdm.ddm_entity for each row",
    "two_events": "trigger two_events after insert or update on mdm.ddm_entity for each row",
    "statement": "trigger statement after update on mdm.ddm_entity referencing new table as changed",
    "deferred": "constraint trigger deferred after update on mdm.ddm_entity initially deferred for each row",
    "with_when": "trigger with_when after update on mdm.ddm_entity for each row when (new.version < 1000)",
    "with_columns": "trigger with_columns after update of attributes, search_vector on mdm.ddm_entity for each row",
}
ADDITIONS = f"""
    create extension citext schema public;
    create schema archive;
    create schema audit;
    create table audit.fired (id serial, name citext);
    create table archive.fired (like audit.fired);
    create function mdm.log_firing() returns trigger language plpgsql as $$
    begin
      insert into fired (name) select tg_name where 'Admin'::citext = 'admin';
      return new;
    end $$;
    {";".join(f"create {trigger} execute function mdm.log_firing()" for trigger in TRIGGERS.values())};
    alter table mdm.ddm_entity enable always trigger before_row;
    alter table mdm.ddm_entity add is_live boolean generated always as (deleted_at is null) stored;
    grant usage on schema mdm, audit to plat_app, editor;
    grant insert on audit.fired to plat_app;
    alter table mdm.ddm_entity add line serial;
    grant usage on audit.fired_id_seq, mdm.ddm_entity_line_seq to plat_app;
    grant select, update (attributes) on mdm.ddm_entity to editor;
    grant select on mdm.ddm_entity_type_attribute to editor;
    alter database mdm set search_path = archive"""
EDIT = """update mdm.ddm_entity set attributes = attributes || jsonb_build_object('city', gen_random_uuid())
    where name = 'Supplier 1'"""
PRETEND = "select set_config('search_path', 'pg_catalog, pg_mdm_reindex, pg_temp', false)"


@dataclass(frozen=True)
class Platform:
    """A database of policy_platform.sql."""

    uri: str
    bin: Path

    def dsn(self, login=None):
        return make_conninfo(self.uri, user=login)

    def connect(self, login=None):
        settings = f"-c app.tenant_id={NORTH} -c app.principal_id={STEWARD}" if login in ("plat_app", "editor") else ""
        return psycopg.connect(self.dsn(login), options=settings, autocommit=True)

    def execute(self, login, *texts):
        with self.connect(login) as conn:
            for text in texts:
                conn.execute(text.encode())

    def column(self, query):
        with self.connect() as conn:
            return [each for (each,) in conn.execute(query)]

    def copy(self, name):
        with psycopg.connect(self.uri, dbname="postgres", autocommit=True) as conn:
            conn.execute(f"create database {name} template {psycopg.conninfo.conninfo_to_dict(self.uri)['dbname']}")
            conn.execute(f"alter database {name} owner to plat_owner")
        return Platform(make_conninfo(self.uri, dbname=name), self.bin)

    def fired_by(self, login, *statements):
        self.execute(None, "truncate audit.fired")
        self.execute(login, *statements)
        return sorted(self.column("select name::text from audit.fired"))


def decisions(file):
    [listed] = re.findall(r"(?m)^-- Open decisions.*\n((?:--.*\n)+)", file)
    return re.findall(r"(?m)^-- \d+\. (.*)", listed.replace("\n--    ", " "))


def uncommented(file, start):
    """Return the example that begins with these words."""
    return re.search(rf"(?m)^-- ({re.escape(start)}.*\n(?:--  .*\n)*)", file)[1].replace("\n--", "\n")


@pytest.fixture(scope="module")
def untouched():
    with running_server() as server:
        platform = Platform(server.dsn(), server.bin)
        platform.execute(None, ROLES)
        schema = Path(hostplatform.__file__).with_name("policy_platform.sql").read_text(encoding="utf-8")
        platform.execute("plat_owner", schema, ADDITIONS)
        platform.execute(None, "alter role plat_app set search_path = audit, mdm, public")
        yield platform


@pytest.fixture(scope="module")
def file(untouched):
    return plan(untouched.dsn("installer"))


@pytest.fixture(scope="module")
def installed(untouched, file):
    platform = untouched.copy("installed")
    platform.execute("installer", accept_suggestions(file))
    return platform


def test_triggers_fire_for_each_write_of_the_application_as_before(untouched, installed):
    def effects(platform):
        [version] = platform.column("select sum(version) from mdm.ddm_entity")
        writes = EDIT, "update mdm.ddm_entity set search_vector = 'x' where name = 'Supplier 1'"
        fired = [platform.fired_by("plat_app", write) for write in writes]
        return fired, platform.column(f"select sum(version) - {version} from mdm.ddm_entity")

    assert effects(installed) == effects(untouched) == ([sorted(TRIGGERS)] * 2, [1])
    assert installed.column("select tgenabled from pg_trigger where tgname = 'before_row'") == ["A"]
    assert installed.fired_by("editor", EDIT) == sorted(TRIGGERS)
    excluded = "update mdm.ddm_entity set attributes = attributes, version = 1000 where name = 'Supplier 2'"
    assert installed.fired_by("plat_app", excluded) == sorted(TRIGGERS.keys() - {"with_when"})


def test_only_a_reindex_skips_the_triggers(installed):
    installed.execute(None, "set session_replication_role = replica; update mdm.ddm_entity set search_vector = 'stale'")
    installed.execute("plat_app", f"select mdm.request_reindex('{NORTH}')")
    reindex_and_edit = f"""
        begin;
        select mdm.reindex_chunk(id, lease_no) from mdm.claim_job('test', '{{reindex}}');
        set local role mdm_owner;
        {EDIT} and tenant_id = '{NORTH}';
        commit"""
    assert installed.fired_by(None, reindex_and_edit) == sorted(TRIGGERS)
    assert installed.column("select distinct tenant_id::text from mdm.ddm_entity where search_vector <> 'stale'") == [
        NORTH
    ]


def test_session_cannot_pass_for_a_reindex(installed):
    installed.execute(
        None,
        f"""create function mdm.edit(mdm.aa_job) returns boolean language sql as $$
            {EDIT} and tenant_id = '{NORTH}'; select true $$;
        alter function mdm.edit owner to mdm_owner;
        select mdm.set_job_kind('edit', '{{"step_function": "mdm.edit"}}');
        select mdm.enqueue_job('edit')""",
    )
    assert installed.fired_by("plat_app", PRETEND, EDIT) == sorted(TRIGGERS)
    assert installed.fired_by("runner", PRETEND, "call mdm.run_sql_jobs('{edit}')") == sorted(TRIGGERS)


def test_import_fires_triggers_that_use_another_schema_and_can_name_its_author(installed, file, tmp_path):
    author = uncommented(file, "create function mdm.set_author") + uncommented(file, "create trigger _set_author")
    installed.execute("plat_owner", author.replace("<setting>", "app.principal_id"))
    (tmp_path / "new.csv").write_text("code,city\nN-1,Graz\n")
    app = make_conninfo(installed.dsn("plat_app"), options=f"-c app.tenant_id={NORTH} -c app.principal_id={STEWARD}")
    code, _, log = run(
        app, "import", str(tmp_path / "new.csv"), "--tenant", NORTH, "--type", "supplier", "--key", "code"
    )
    assert code == 0, log
    installed.execute(None, "truncate audit.fired")
    code, _, log = run(installed.dsn("runner"), "--kinds", "bulk_import", "--drain")
    assert code == 0, log
    assert "two_events" in installed.column("select name::text from audit.fired")
    authors = "select changed_by::text from mdm.ddm_entity_version where snapshot ->> 'entity_key' = 'N-1'"
    assert installed.column(authors) == [STEWARD]


def test_dump_restores_with_its_triggers_after_a_generated_column_is_added(untouched):
    platform = untouched.copy("dumped")
    platform.execute("plat_owner", "alter table mdm.ddm_entity drop is_live")
    platform.execute("installer", accept_suggestions(plan(platform.dsn("installer"))))
    platform.execute("plat_owner", "alter table mdm.ddm_entity add twice int generated always as (2 * version) stored")
    platform.execute(None, "create database restored")
    restored = Platform(make_conninfo(platform.uri, dbname="restored"), platform.bin)
    dump = subprocess.run([platform.bin / "pg_dump", platform.uri], capture_output=True, check=True).stdout
    subprocess.run([platform.bin / "psql", "-qv", "ON_ERROR_STOP=1", restored.uri], input=dump, check=True)
    assert restored.fired_by("plat_app", EDIT) == sorted(TRIGGERS)


def test_each_change_of_a_function_is_a_decision(untouched):
    platform = untouched.copy("functions")
    platform.execute(
        "plat_owner",
        """create function mdm.label() returns text language sql as $$ select 'read from aa_outbox_event' $$;
        create function mdm.key_of(e mdm.ddm_entity) returns text language sql as $$ select e.code $$""",
    )
    asked = " ".join(decisions(plan(platform.dsn("installer"))))
    assert set(re.findall(r"Your function mdm\.(\w+)", asked)) == {"entity_after", "entity_before", "key_of", "label"}
    assert "search_path audit, mdm, public." in asked
    assert "When a foreign key cascades" in asked


def test_file_does_not_deadlock_with_a_running_application(untouched, file):
    platform = untouched.copy("busy")
    done, started = threading.Event(), threading.Barrier(6)

    def work(first, then):
        with platform.connect("plat_app") as conn:
            conn.prepare_threshold = None
            started.wait()
            while not done.is_set():
                with conn.transaction():
                    conn.execute(f"select pg_sleep(0.02) from {first} limit 1")
                    conn.execute(then)

    requests = [("mdm.ddm_entity", EDIT)] * 3 + [("mdm.aa_email_log", "update mdm.aa_email_log set subject = 'new'")]
    requests.append(("nextval('mdm.ddm_entity_line_seq')", EDIT))
    with ThreadPoolExecutor(len(requests)) as pool:
        sessions = [pool.submit(work, *request) for request in requests]
        try:
            started.wait()
            platform.execute("installer", accept_suggestions(file))
        finally:
            done.set()
    assert [session.exception() for session in sessions] == [None] * len(requests)
