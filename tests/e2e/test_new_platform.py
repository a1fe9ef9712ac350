"""`jobrunner migrate --plan` and its page, on platforms that have no queue."""

import re
import subprocess

import psycopg
import pytest

from devkit.demo.clamd import MARKER
from devkit.demo.hooks import SECRET
from devkit.plan_answers import accept_suggestions
from doclogins import INSTALLER
from hostplatform.database import NORD, CommandError, running_platform
from hostplatform.manual import PAGES, recipes, sections
from hostplatform.owner import grant_on_all_tables, proposed_changes, reflect
from jobrunner import schema
from jobrunner.errors import SchemaError
from jobrunner.kinds import HANDLERS
from jobrunner.schema.plan import plan, roles
from runnerkit import run

PAGE = PAGES / "new-platform.md"
CREATE_INSTALLER, WRITE = sections(PAGE, "Write the file")
CONFIRMATION = r"(?m)^do .*review the renames and decisions.*\n"
NO_CHOICE = r"(?m)^do .*decision \d+ is open.*\n(?!--)"
CLOCK_DECISION = "Consumers keep the event"
INDEX_DECISION = "This file starts index builds"
VECTOR_DECISION = "Who computes ddm_entity.search_vector"
RIGHTS_DECISION = "Jobs fire your trigger functions"
SCAN_DECISION = "Does an attachment's row exist"
IMPORT_BY_THE_CLERK = f"""
    insert into aa_import (id, tenant_id, entity_type_id, file_name, uploaded_by)
    values (md5('upload')::uuid, {NORD}, md5('city')::uuid, 'more.csv', md5('clerk')::uuid);
    insert into aa_import_row (import_id, row_no, entity_key, attributes)
    values (md5('upload')::uuid, 1, 'ulm', '{{"name": "Ulm"}}'), (md5('upload')::uuid, 2, 'xxx', '{{"name": "?"}}');
    update aa_import set status = 'pending' where id = md5('upload')::uuid"""


class File:
    """The generated file, with a count of the statements that its reader writes or uncomments."""

    def __init__(self, platform):
        platform.follow([WRITE])
        self.path = platform.folder / "mdm_jobs.sql"
        self.text = self.path.read_text(encoding="utf-8")
        self.edits = 0

    def listed(self, title):
        """Return the entries of one part of the list at the top."""
        [part] = re.findall(rf"(?m)^-- {title}.*:\n((?:--.*\n)+)", self.text)
        return re.findall(r"(?m)^-- \d+\. (.*)", part.replace("\n--    ", " "))

    def renames(self):
        return dict(re.search(r"(\S+) becomes (\w+)", each).groups() for each in self.listed("Renames"))

    def confirm(self):
        self._edit(CONFIRMATION, "", 0)

    def accept_the_rest(self):
        """Confirm the file, and settle each decision that offers no choice of statements."""
        self.confirm()
        self._edit(r"(?s).+", lambda _: re.sub(NO_CHOICE, "", self.text), 0)

    def decide(self, question, choose="", **blanks):
        """Settle an open decision by uncommenting the examples that match `choose`, and filling in their blanks."""
        number = re.search(rf"(?m)^-- (\d+)\. .*{re.escape(question)}", self.text)[1]
        stop = rf"(?m)^ *do .*decision {number} is open.*\n((?: *-- .*\n)*)"
        examples = re.findall(r"(?m)^\w.*(?:\n  .*)*;$", re.sub(r"(?m)^ *-- ", "", re.search(stop, self.text)[1]))
        chosen = [each for each in examples if choose and re.search(choose, each)]
        statements = re.sub(r"<(\w+)>", lambda blank: blanks[blank[1]], "\n".join(chosen))
        self._edit(stop, lambda _: statements + "\n", len(chosen))

    def _edit(self, pattern, replacement, statements):
        self.text, count = re.subn(pattern, replacement, self.text)
        assert count == 1
        self.edits += statements
        self.path.write_text(self.text, encoding="utf-8")


@pytest.fixture
def platform(tmp_path):
    """The platform with the queue and the tenant policies of schema.sql."""
    with running_platform(tmp_path) as platform:
        platform.follow([CREATE_INSTALLER])
        yield platform


@pytest.fixture
def young(platform):
    platform.conn.execute("""
        drop schema mdm cascade;
        create schema mdm authorization platform;
        alter role platform_app set search_path = mdm""")
    platform.load("young.sql")
    consumer = f"insert into mdm.aa_consumer (tenant_id, callback_url, signing_secret) values ({NORD}, %s, %s)"
    platform.conn.execute(consumer, [platform.consumer.url(), SECRET])
    return platform


def drop_queue(platform):
    platform.execute(platform.dsn("platform"), "drop table mdm.aa_job cascade")


def install(platform):
    platform.follow(sections(PAGE, "Run it")[:1])
    platform.conn.execute("create role ops login in role mdm_admin, mdm_monitor")
    platform.set_passwords()


def all_kinds_have_their_effect(platform, *requests):
    """The requests add an event of the type `new` and two attachments, which differs between platforms."""
    (platform.folder / "cities.csv").write_text("code,name,population\nham,Hamburg,1900000\nkie,Kiel,\n")
    arguments = ("import", str(platform.folder / "cities.csv"), "--tenant", "Nord", "--type", "city", "--key", "code")
    code, _, log = run(platform.app_dsn(), *arguments)
    assert code == 0, log
    platform.execute(
        platform.app_dsn(),
        f"select mdm.send_email({NORD}, '{{blocked@example.org, bob@example.org, eve@example.org}}', 'new', 'Hallo')",
        f"select mdm.request_reindex({NORD})",
        f"select mdm.enqueue_job('cleanup_jobs', p_tenant_id => {NORD})",
        "update mdm.ddm_entity_type_attribute set sortable = true where attribute_key = 'population'",
        "update mdm.ddm_entity_type set is_external_source_target = true where deleted_at is null",
        *requests,
    )
    platform.drain()
    column = platform.column
    assert platform.unfinished() == []
    assert set(column("select job_kind from mdm.aa_job")) == set(HANDLERS)
    assert set(platform.box.addressees) == {"bob@example.org", "eve@example.org"}
    assert "new" in [each.body["type"] for each in platform.consumer.received]
    assert column("select status from mdm.platform_outbox_event where status = 'pending'") == []
    scanned = "select virus_scan_status::text from mdm.ddm_attachment where scanned_at is not null order by 1"
    assert column(scanned) == ["clean", "infected"]
    assert column("select rows_imported from mdm.aa_import") == [2]
    found = "select entity_key from mdm.ddm_entity where search_vector @@ 'hamburg | berlin' order by 1"
    assert column(found) == ["ber", "ham"]
    assert column("select index_status::text from mdm.ddm_entity_type_attribute where sortable") == ["active"]
    assert set(column("select gin_index_status::text from mdm.ddm_entity_type where deleted_at is null")) == {"active"}
    actors = """select p.name from mdm.aa_audit_log join mdm.aa_principal p on p.id = actor_principal_id
        where session_role = 'runner'"""
    assert set(column(actors)) == {"job runner"}
    platform.assert_healthy()


def admin_endpoint_replays_and_discards(platform):
    platform.follow(sections(PAGE, "Add an admin endpoint"))
    schema.migrate(platform.dsn(INSTALLER))
    typo = f"""select mdm.enqueue_job('reindex', '{{"entity_type": "ctiy"}}', {NORD})"""
    platform.execute(platform.app_dsn(), typo)
    for action in "replay", "discard":
        platform.drain("reindex")
        with psycopg.connect(platform.app_dsn()) as app:
            [(job_id, *_)] = app.execute("select * from mdm.v_job_dlq")
            app.execute(f"select mdm.{action}_job(%s, 'a typo', md5('clerk')::uuid)", [job_id])
    actions = "select action::text from mdm.aa_audit_log where actor_principal_id = md5('clerk')::uuid order by 1"
    assert platform.column(actions) == ["job_discard", "job_replay"]
    platform.conn.execute("update mdm.aa_webhook_delivery set status = 'dlq'")
    with psycopg.connect(platform.app_dsn()) as app:
        replay = "select mdm.replay_deliveries(endpoint_id, event_id) from (table mdm.v_webhook_dlq limit 1) d"
        assert app.execute(replay).fetchall() == [(1,)]


def test_platform_with_its_own_names_runs_all_kinds_after_one_file_and_a_few_edits(young):
    before = young.schema_dump(), young.contents(), young.column("select rolname from pg_roles")
    file = File(young)
    assert (young.schema_dump(), young.contents(), young.column("select rolname from pg_roles")) == before
    assert file.renames() == {
        "aa_outbox_event": "platform_outbox_event",
        "aa_upload": "aa_import",
        "scan_state": "virus_scan_status",
        "aa_principal.subject": "name",
        "aa_audit_log.actor_id": "actor_principal_id",
        "aa_audit_log.resource": "object_type",
        "aa_email_log.to_address": "recipient",
        "aa_email_suppression.mailbox": "address",
        "ddm_entity_type.slug": "type_key",
        "ddm_entity_type_attribute.slug": "attribute_key",
        "ddm_entity_type_attribute.is_required": "required",
        "ddm_entity.number": "entity_key",
        "ddm_attachment.object_key": "storage_key",
        "aa_import_row.upload_id": "import_id",
        "aa_import_row.line": "row_no",
        "aa_import_row.number": "entity_key",
        "aa_import_row.cells": "attributes",
    }

    assert "$$topic, 'entity', entity_id, body$$" in file.text

    # Unless it is told to stop, psql goes on after an error.
    file.decide(VECTOR_DECISION, "create trigger")
    file.decide(RIGHTS_DECISION, "security definer")
    file.decide(SCAN_DECISION, "uploading", not_committed="size_bytes is null")
    file.decide(CLOCK_DECISION, "default")
    file.decide(INDEX_DECISION, "using", long_types="'text'")
    refused = subprocess.run(
        [young.server.server.bin / "psql", young.dsn(INSTALLER), "-f", file.path], capture_output=True, text=True
    )
    assert "review the renames and decisions at the top of this file" in refused.stderr
    assert (young.schema_dump(), young.contents(), young.column("select rolname from pg_roles")) == before

    file.accept_the_rest()
    install(young)
    by_hand = file.edits + len(["the installer", "the runner's password", "the indexer's password"])
    assert by_hand <= 9
    assert len(PAGE.read_text(encoding="utf-8").split()) + len(file.text.partition("\nbegin;")[0].split()) <= 3000

    (young.folder / "acme").mkdir()
    (young.folder / "acme/4711.txt").write_bytes(b"good")
    young.execute(
        young.app_dsn(),
        f"""insert into ddm_attachment (entity_id, file_name, storage_key, size_bytes)
            select e.id, 'a file', u.*
            from ddm_entity e, (values ('acme/4711.txt', null), ('bad', {len(MARKER)}), ('abandoned', 1)) u""",
    )
    assert young.column("select id from mdm.aa_job where job_kind = 'virus_scan'") == []
    young.follow(sections(PAGE, "Scan at the commit", "Name the acting user"))
    all_kinds_have_their_effect(
        young,
        "update ddm_attachment set virus_scan_status = 'pending' where storage_key = 'bad'",
        f"insert into platform_outbox_event (tenant_id, topic) values ({NORD}, 'new')",
    )
    assert young.column("select payload ->> 'on_behalf_of' from mdm.aa_audit_log where payload ? 'on_behalf_of'") == [
        "ada@example.org"
    ]
    assert young.column("select index_status::text from mdm.ddm_entity_type_attribute where searchable") == ["active"]
    # The platform's trigger follows the renames, fires in the import, and does not fire in the reindex.
    assert young.column("select snapshot ->> 'number' from mdm.ddm_entity_history order by 1") == ["ber", "ham", "kie"]
    assert [each.body["type"] for each in young.consumer.received].count("city.changed") == 3
    admin_endpoint_replays_and_discards(young)

    young.execute(young.app_dsn(), IMPORT_BY_THE_CLERK)
    young.execute(young.dsn("platform"), "alter table mdm.ddm_entity add check (entity_key <> 'xxx')")
    young.drain("bulk_import")
    assert young.column("select entity_key from mdm.aa_import_row where status = 'rejected'") == ["xxx"]
    authored = "select title from mdm.ddm_entity where author_id = md5('clerk')::uuid order by 1"
    assert young.column(authored) == ["Berlin", "ulm"]
    edit = """set search_path = mdm; update ddm_entity set attributes = '{"name": "x"}'"""
    young.execute(young.dsn("platform"), edit)
    assert young.column("select count(*) from mdm.ddm_entity where search_vector @@ 'x'") == [4]

    code, _, log = run(young.dsn(INSTALLER), "migrate", "--plan")
    assert code != 0
    assert "already installed" in log


def test_driver_runs_the_file_in_another_database_once_its_decisions_are_settled(young):
    file = File(young)
    file.accept_the_rest()
    with pytest.raises(psycopg.errors.RaiseException, match=r"decision \d+ is open"):
        young.execute(young.dsn(INSTALLER), file.text)
    assert young.column("select to_regclass('mdm.aa_upload') is not null") == [True]
    file.decide(VECTOR_DECISION, "create trigger")
    file.decide(RIGHTS_DECISION, "security definer")
    file.decide(SCAN_DECISION)
    file.decide(INDEX_DECISION)
    file.decide(CLOCK_DECISION)
    with young.copy("ci") as copy:
        young.execute(young.dsn(INSTALLER), file.text)
        with psycopg.connect(copy.dsn(INSTALLER)) as in_a_transaction:
            in_a_transaction.execute(file.text.encode())
        assert schema.check(copy.dsn(INSTALLER)).current


def test_platform_with_forced_tenant_policies_and_its_own_vectors_keeps_its_tenants_apart(platform):
    drop_queue(platform)
    platform.execute(
        platform.dsn("platform"),
        """set search_path = mdm;
        alter table ddm_entity_type add deleted_at timestamptz;
        alter table aa_webhook_endpoint rename to webhook_subscription;
        alter table ddm_entity alter created_by drop default, alter created_by type uuid using md5('clerk')::uuid,
          alter created_by set default current_setting('app.user_id', true)::uuid,
          add foreign key (created_by) references aa_principal;
        create function words(jsonb) returns tsvector language sql as $$ select to_tsvector('simple', $1) $$;
        revoke all on function words from public;
        create function set_vector() returns trigger language plpgsql as $$
          begin new.search_vector := setweight(words(new.attributes), 'A'); return new; end $$;
        create trigger set_vector before insert or update of attributes on ddm_entity
          for each row execute function set_vector();
        alter table ddm_entity_version force row level security;
        alter table aa_principal force row level security;
        alter table webhook_subscription force row level security""",
    )
    file = File(platform)
    assert len(file.listed("Open decisions")) == 11
    formula = "setweight(words(new.attributes), 'A')"
    file.decide(VECTOR_DECISION, "entity_vector_for_jobs", formula=formula)
    file.decide("Which addresses must get no mail?", "<table>", table="blocked_recipient", column="email")
    file.decide(RIGHTS_DECISION, "<table>|<function>", table="mdm.ddm_entity_version", function="mdm.words")
    file.decide(SCAN_DECISION)
    file.decide(INDEX_DECISION)
    file.accept_the_rest()
    install(platform)
    all_kinds_have_their_effect(
        platform,
        f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'new')",
        f"""insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes)
            values ({NORD}, 'good', 4), ({NORD}, 'bad', {len(MARKER)})""",
    )
    assert platform.column("select entity_key from mdm.ddm_entity where search_vector @@ 'berlin:A'") == ["ber"]
    assert platform.column("select count(*) from mdm.ddm_entity_version") == [3]
    grant_on_all_tables(platform.dsn("platform"), "platform_app")
    with psycopg.connect(platform.app_dsn(), autocommit=True) as app:
        app.execute("select set_config('app.tenant_id', md5('Süd')::uuid::text, false)")
        assert app.execute("select secret from mdm.aa_webhook_endpoint").fetchall() == []
        with pytest.raises(psycopg.Error, match="tenant"):
            app.execute(f"select mdm.request_reindex({NORD})")


def test_platform_with_binding_names_gets_the_rest_and_decides_what_cannot_be_inferred(platform):
    drop_queue(platform)
    platform.execute(
        platform.dsn("platform"),
        """set search_path = mdm;
        alter table ddm_attachment rename storage_key to object_path;
        alter table aa_email_log rename recipient to mailbox;
        alter table aa_email_log add sender text not null default '';
        alter table aa_email_log alter sender drop default;
        alter table audit_trail force row level security""",
        recipes("Columns with other names")[0].text,
        """create view mdm.aa_audit_log as
        select id, logged_at as occurred_at, action, principal_id as actor_principal_id, login as session_role,
          tenant_id, object_type, object_id, details as payload
        from mdm.audit_trail""",
    )
    file = File(platform)
    assert set(file.renames()) == {"aa_outbox_event", "job_status"}
    assert len(file.listed("Open decisions")) == 14
    file.decide("Which column of aa_email_log is our recipient?", "rename mailbox")
    file.decide("row-level security hides rows of mdm.audit_trail from platform", "to platform using")
    file.decide("Which addresses must get no mail?", "^(?!.*<table>)")
    file.decide(VECTOR_DECISION, "entity_vector_for_jobs", formula="to_tsvector('simple', new.entity_key)")
    file.decide(RIGHTS_DECISION, "security definer")
    file.decide(SCAN_DECISION)
    file.decide(INDEX_DECISION)
    file.accept_the_rest()
    install(platform)
    platform.execute(platform.app_dsn(), f"select mdm.send_email({NORD}, '{{bob@example.org}}', 'new', 'Hallo')")
    platform.execute(platform.app_dsn(), f"select mdm.request_reindex({NORD})")
    platform.drain("email_send", "reindex")
    assert platform.column("select search_vector::text from mdm.ddm_entity") == ["'ber':1"]
    assert platform.column("select recipient from mdm.aa_email_log where subject = 'new'") == ["bob@example.org"]


def test_other_shapes_of_the_same_tables_install_without_further_edits(young):
    young.execute(
        young.dsn("platform"),
        """set search_path = mdm;
        alter table aa_outbox_event drop id, add id bigint generated always as identity primary key, drop status,
          add status varchar(20) not null default 'pending', add subject_type text, add subject_id text;
        alter table ddm_entity_type_attribute drop index_status, add index_status text default 'unknown';
        alter table ddm_entity_type add gin_index_status text check (gin_index_status in ('queued', 'active'));
        drop type index_status;
        alter table aa_audit_log add object_id uuid, alter tenant_id set not null, alter payload type json;
        alter table aa_email_log add job_id uuid not null, add error varchar(100), add template_id uuid not null;
        alter table aa_outbox_event rename topic to event_type;
        alter table aa_outbox_event alter event_type drop not null, alter created_at drop not null,
          drop constraint aa_outbox_event_tenant_id_fkey;
        create function name_it() returns trigger language plpgsql as $$ begin new.title := 'it'; return new; end $$;
        create trigger name_it before insert on ddm_entity for each row execute function name_it();
        update aa_consumer set signing_secret = 'a plain secret'""",
    )
    file = File(young)
    assert "$$coalesce(event_type::text, ''), coalesce(subject_type::text, 'entity'), subject_id, body$$" in file.text
    decisions = " ".join(file.listed("Open decisions"))
    assert "refuse a pending event whose tenant is not in aa_tenant" in decisions
    assert "ddm_entity.title is mandatory" in decisions
    file.decide(VECTOR_DECISION, "create trigger")
    file.decide(RIGHTS_DECISION, "security definer")
    file.decide(SCAN_DECISION)
    file.decide(INDEX_DECISION)
    file.decide(CLOCK_DECISION)
    file.decide("Which values can ddm_entity_type_attribute.index_status have", "labels", labels="'none', 'stale'")
    file.accept_the_rest()
    young.psql(INSTALLER, file.text)
    labels = {"unknown", "stale", "queued", "none", "building", "active", "failed"}
    assert set(young.column("select unnest(enum_range(null::mdm.index_status))::text")) == labels
    assert young.column("select secret from mdm.aa_webhook_endpoint") == ["whsec_YSBwbGFpbiBzZWNyZXQ="]
    young.execute(young.app_dsn(), f"insert into platform_outbox_event (tenant_id, created_at) values ({NORD}, null)")

    # The view is a security invoker, so the report also names a missing privilege on its table.
    young.execute(young.dsn("platform"), "revoke select on mdm.aa_consumer from mdm_owner")
    assert "grant select on mdm.aa_consumer to mdm_owner;" in run(young.dsn(INSTALLER), "migrate", "--check")[2]


def test_keys_named_after_their_tables_odd_names_and_an_outbox_with_other_statuses(young):
    young.execute(
        young.dsn("platform"),
        """set search_path = mdm;
        drop function record_change cascade;
        alter table aa_tenant rename id to tenant_id;
        alter table aa_upload rename id to upload_id;
        alter table aa_consumer rename id to consumer_id;
        alter table ddm_entity rename id to entity_id;
        alter table ddm_entity add external_id uuid unique;
        alter table ddm_entity rename title to "it's $$\n odd";
        alter table aa_outbox_event rename id to event_id;
        alter table aa_outbox_event rename body to "$$ $connect$\n:body";
        alter table aa_outbox_event drop status, add status text default 'sent' check (status in ('new', 'sent'));
        alter table aa_outbox_event alter status set default 'new';
        insert into ddm_attachment (entity_id, file_name, object_key, virus_scan_status)
        select entity_id, 'as uploaded', 'k', 'clean' from ddm_entity;
        create function touch() returns trigger language plpgsql as $$
          begin new.file_name := 'edited'; return new; end $$;
        create trigger touch before update on ddm_attachment for each row execute function touch()""",
    )
    file = File(young)
    assert {old for old, new in file.renames().items() if new == "id"} == {
        "aa_tenant.tenant_id",
        "aa_import.upload_id",
        "ddm_entity.entity_id",
        "platform_outbox_event.event_id",
    }
    file.decide("whose status is pending, but yours start as 'new'", "default")
    file.decide(VECTOR_DECISION, "create trigger")
    file.decide(RIGHTS_DECISION, "security definer")
    file.decide(SCAN_DECISION)
    file.decide(INDEX_DECISION)
    file.decide(CLOCK_DECISION)
    file.accept_the_rest()
    install(young)
    assert young.column("select file_name from mdm.ddm_attachment") == ["as uploaded"]
    assert young.column("update mdm.ddm_attachment set size_bytes = 1 returning file_name") == ["edited"]
    young.execute(young.app_dsn(), f"insert into platform_outbox_event (tenant_id, topic) values ({NORD}, 'new')")
    young.drain("outbox_dispatch")
    assert young.column("select status from mdm.platform_outbox_event where topic = 'new'") == ["dispatched"]


def test_text_status_gets_the_labels_that_the_reader_lists_and_not_those_of_the_rows(young):
    young.execute(
        young.dsn("platform"),
        f"""set search_path = mdm;
        alter table aa_email_log alter status type varchar(20), add check (status <> 'nonsense');
        alter table aa_upload alter status type text, alter status set default 'received';
        alter table aa_import_row alter status type varchar(20), drop constraint aa_import_row_status_check,
          add check (status in ('staged', 'it''s (odd)', 'invalid'));
        drop index aa_import_row_upload_id_idx;
        drop type email_status;
        insert into aa_email_log (tenant_id, to_address, subject, status) values ({NORD}, 'a', 'b', 'seen_here')""",
    )
    file = File(young)
    assert "seen_here" not in file.text
    asked = re.findall(r"Which values can (\S+)", " ".join(file.listed("Open decisions")))
    assert sorted(asked) == ["aa_email_log.status", "aa_import.status"]
    converted = re.findall(r"(\S+) becomes the enum", " ".join(file.listed("Open decisions")))
    assert sorted(converted) == sorted([*asked, "aa_import_row.status"])
    file.decide("Which values can aa_import.status", "labels", labels="'validating'")
    file.decide("Which values can aa_email_log.status", "labels", labels="'sent', 'bounced'")
    with pytest.raises(CommandError, match="seen_here"):
        young.psql(INSTALLER, accept_suggestions(file.text))
    young.psql(INSTALLER, accept_suggestions(file.text.replace("'bounced'", "'bounced', 'seen_here'")))
    young.execute(
        young.app_dsn(),
        "update aa_email_log set status = case when subject = 'b' then 'bounced' else 'sent' end",
        "update aa_import set status = 'validating'::varchar",
        "update aa_import_row set status = 'it''s (odd)'",
    )
    assert young.column("select status::text from mdm.aa_email_log") == ["bounced"]


def test_reader_can_decline_the_indexes_that_would_refuse_long_texts(young):
    file = File(young)
    indexes = r"(?m)(^-- \d+\. These indexes .*\n(?:--.*\n)*do .*\n)(?:create index .*\n)+"
    declined, count = re.subn(indexes, r"\1", file.text)
    assert count == 1
    young.psql(INSTALLER, accept_suggestions(declined))
    long_text = "(select string_agg(md5(n::text), '') from generate_series(1, 200) n)"
    young.execute(
        young.app_dsn(),
        f"insert into aa_email_log (tenant_id, recipient, subject, status) values ({NORD}, {long_text}, 'b', 'sent')",
    )


def test_converted_times_are_right_in_any_zone_and_events_are_in_the_order_of_their_edits(young):
    young.execute(
        young.dsn("platform"),
        """set search_path = mdm;
        alter table ddm_entity alter updated_at type timestamp, alter updated_at set default timezone('utc', now());
        alter table aa_outbox_event alter created_at type timestamp,
          alter created_at set default now() at time zone 'utc';
        update ddm_entity set updated_at = '2026-01-15 12:00'""",
    )
    file = File(young)
    asked = re.findall(r"Is (\S+) stored in UTC", " ".join(file.listed("Open decisions")))
    assert sorted(asked) == ["aa_email_log.sent_at", "ddm_entity.updated_at", "platform_outbox_event.created_at"]
    young.psql(INSTALLER, accept_suggestions(file.text))
    assert young.column("select updated_at = '2026-01-15 12:00Z' from mdm.ddm_entity") == [True]
    with psycopg.connect(young.app_dsn()) as first:
        first.execute("set timezone = 'Europe/Berlin'")
        young.execute(young.app_dsn(), "update ddm_entity set title = 'earlier'")
        assert first.execute("update ddm_entity set updated_at = default returning updated_at = now()").fetchone()[0]
    last_two = """select o.created_at between now() - interval '10 minutes' and now()
            and o.created_at > lag(o.created_at) over (order by o.id)
        from mdm.aa_outbox_event o order by o.id desc limit 2"""
    assert young.column(last_two) == [True, True]


def test_file_starts_no_scan_of_an_abandoned_upload_and_no_index_of_a_long_text(young):
    attribute = """insert into mdm.ddm_entity_type_attribute (entity_type_id, {}, title, data_type, searchable)
        values (md5('city')::uuid, '{}', '', '{}', true)"""
    young.execute(
        young.dsn("platform"),
        attribute.format("slug", "history", "text"),
        """set search_path = mdm;
        insert into ddm_attachment (entity_id, file_name, object_key, size_bytes)
        select e.id, 'a file', u.* from ddm_entity e, (values ('good', 4), ('abandoned', null)) u;
        alter table ddm_attachment add tenant_id uuid not null default md5('Nord')::uuid,
          enable row level security, force row level security;
        alter type import_status add value 'pending'""",
    )
    file = File(young)
    decisions = " ".join(file.listed("Open decisions"))
    assert all(work in decisions for work in ("starts a scan", "starts index builds", "starts those that are"))
    file.decide(SCAN_DECISION, ".", not_committed="size_bytes is null")
    young.psql(INSTALLER, accept_suggestions(file.text))
    young.set_passwords()
    young.execute(
        young.app_dsn(),
        attribute.format("attribute_key", "legend", "text"),
        attribute.format("attribute_key", "mayor", "string"),
        "update ddm_entity_type_attribute set data_type = data_type",
    )
    young.drain()
    assert young.unfinished() == []
    statuses = "select virus_scan_status::text from mdm.ddm_attachment order by storage_key"
    assert young.column(statuses) == ["uploading", "clean"]
    indexed = "select attribute_key from mdm.ddm_entity_type_attribute where index_status = 'active'"
    assert young.column(indexed) == ["mayor"]
    young.execute(
        young.app_dsn(),
        """update ddm_entity set attributes = jsonb_build_object('name', t.long, 'history', t.long, 'legend', t.long)
        from (select string_agg(md5(n::text), ' ') from generate_series(1, 200) n) t (long)""",
    )


def test_values_for_our_inserts_leave_the_applications_alone_and_each_changed_rule_is_a_decision(young):
    young.execute(
        young.dsn("platform"),
        """set search_path = mdm;
        drop index ddm_entity_tenant_id_entity_type_id_number_idx;
        alter table ddm_entity rename number to entity_key;
        drop function record_change cascade;
        alter table ddm_entity rename title to name;
        alter table ddm_entity add tags text[] not null default '{}',
          add editor_id uuid references aa_principal default nullif(current_setting('app.user_id', true), '')::uuid;
        alter table ddm_entity alter tags drop default;
        alter table aa_upload add total_rows int not null default 0;
        alter table aa_email_log add error varchar(100);
        alter table aa_audit_log alter payload type json""",
    )
    file = File(young)
    decisions = " ".join(file.listed("Open decisions"))
    for change in (
        "ddm_entity will refuse rows with the same (tenant_id, entity_type_id, entity_key)",
        "aa_email_log.error changes from character varying(100) to text",
        "aa_audit_log.payload changes from json to jsonb",
        "aa_email_log.sent_at is NULL in some rows",
        "New rows of aa_import_row get the status pending",
        "ddm_attachment gets a mandatory tenant_id",
        'Each "add column" here also widens select *',
    ):
        assert change in decisions
    assert "aa_email_log will refuse" not in decisions
    file.decide("Which column of aa_import_row is our entity_key?", "rename number")
    assert any("rows_total. If you keep that in total_rows" in each for each in file.listed("Proposals"))
    young.psql(INSTALLER, accept_suggestions(file.text))
    young.set_passwords()

    values = {"name": "'Bonn'", "tags": "'{}'", "author_id": "md5('clerk')::uuid"}
    insert = f"""insert into ddm_entity (tenant_id, entity_type_id, entity_key, attributes, {", ".join(values)})
        values ({NORD}, md5('city')::uuid, 'bon', '{{"name": "Bonna"}}', %s)"""
    for omitted in values:
        with pytest.raises(psycopg.errors.NotNullViolation, match=omitted):
            young.execute(young.app_dsn(), insert % ", ".join((values | {omitted: "default"}).values()))
    young.execute(young.app_dsn(), insert % ", ".join(values.values()), IMPORT_BY_THE_CLERK.replace("xxx", "ber"))
    young.drain("bulk_import")
    entities = "select entity_key, name, editor_id = md5('clerk')::uuid from mdm.ddm_entity order by 1"
    assert young.conn.execute(entities).fetchall() == [("ber", "?", None), ("bon", "Bonn", None), ("ulm", "Ulm", True)]

    # The models have the new columns, but none of the file's indexes.
    indexed = ["aa_email_log", "aa_email_suppression", "aa_principal", "ddm_entity"]
    models = reflect(young.dsn("platform"), only=[*indexed, "aa_tenant", "ddm_entity_type"])
    for table in models.tables.values():
        table.indexes.clear()
    changes = proposed_changes(young.dsn("platform"), models)
    dropped = [change[1] for change in changes if change[0] == "remove_index"]
    assert [index.name for index in dropped if index.table.name in indexed] == []


def test_administrator_of_a_hosted_server_gives_its_tables_to_another_role_and_installs(platform):
    platform.conn.execute("""
        drop schema mdm cascade;
        drop owned by platform;
        drop role installer, platform;
        create role administrator login createrole;
        alter database mdm owner to administrator;
        create schema mdm authorization administrator""")
    platform.set_passwords()
    platform.load("young.sql", login="administrator")
    if platform.conn.info.server_version >= 160000:
        with pytest.raises(CommandError, match="permission denied to grant role"):
            platform.psql("administrator", CREATE_INSTALLER.text.replace("platform", "administrator"))
    platform.follow(recipes("Tables that the administrator owns"))
    platform.psql("administrator", CREATE_INSTALLER.text)
    platform.set_passwords()
    platform.psql(INSTALLER, accept_suggestions(File(platform).text))
    assert schema.check(platform.dsn(INSTALLER)).current
    platform.psql("administrator", "set role platform; alter table mdm.ddm_entity add note text")


def test_each_function_with_an_old_name_is_a_decision_and_is_changed_only_where_that_is_certain(young):
    bodies = {
        "certain": "perform e.number, null::scan_state from ddm_entity e join mdm.aa_upload u on true",
        "bare_column": "perform number from ddm_entity",
        "alias_of_two_tables": "perform e.number from ddm_entity e; perform e.number from invoice e",
        "column_named_like_a_type": "perform scan_state from invoice",
        "table_of_another_schema": "perform from archive.aa_upload",
        "table_in_a_constant": "perform 'aa_upload'::regclass",
        "key_of_a_row": "perform to_jsonb(e) ->> 'number' from ddm_entity e",
    }
    young.execute(
        young.dsn("platform"),
        *(f"create procedure mdm.{name}() language plpgsql as $$ begin {it}; end $$" for name, it in bodies.items()),
        """create trigger by_argument before insert on mdm.ddm_entity
        for each row execute function tsvector_update_trigger(search_vector, 'pg_catalog.simple', number)""",
    )
    file = File(young)
    assert "perform e.entity_key, null::virus_scan_status from ddm_entity e join mdm.aa_import u" in file.text
    asked = re.findall(r"(?:Your function mdm\.|of your trigger )(\w+)", " ".join(file.listed("Open decisions")))
    assert set(asked) == {*bodies, "by_argument", "record_change"}
    del bodies["certain"]
    assert [body for body in bodies.values() if body not in file.text] == []


def test_large_tables_are_refused_before_they_are_locked(young, monkeypatch):
    monkeypatch.setattr(roles, "LARGEST_DATABASE_MB", 1)
    young.execute(young.dsn("platform"), "create table mdm.large as select generate_series(1, 60000)")
    with psycopg.connect(young.dsn("platform")) as reader:
        reader.execute("select from mdm.aa_tenant")
        with pytest.raises(SchemaError, match="pg_dump --schema-only"):
            plan(young.dsn(INSTALLER))


def test_what_would_fail_is_an_open_decision_that_names_the_cause(young):
    young.execute(
        young.dsn("platform"),
        """alter table mdm.aa_principal add check (full_name like 'A %');
        drop index mdm.ddm_entity_tenant_id_entity_type_id_number_idx;
        create unique index on mdm.ddm_entity (tenant_id, entity_type_id, number) where title <> '';
        create function mdm.sign() returns trigger language plpgsql as $$
          begin new.author_id := current_setting('app.user_id'); return new; end $$;
        create trigger sign before insert on mdm.ddm_entity for each row execute function mdm.sign()""",
    )
    file = File(young)
    assert any(RIGHTS_DECISION in each and "mdm.sign()" in each for each in file.listed("Open decisions"))
    assert "\n-- create unique index on mdm.ddm_entity (tenant_id, entity_type_id, entity_key) where" in file.text
    [refused] = [each for each in file.listed("Open decisions") if "new principals" in each]
    assert "violates check constraint" in refused
    file.decide(SCAN_DECISION)
    file.decide(INDEX_DECISION)
    file.decide(CLOCK_DECISION)
    file.accept_the_rest()
    with pytest.raises(CommandError, match="is open"):
        young.psql(INSTALLER, file.text)


def test_plan_names_the_right_way_where_it_does_not_apply(platform):
    def refusal(login, *options):
        code, out, log = run(platform.dsn(login), "migrate", "--plan", *options)
        assert code != 0
        assert out == ""
        return log

    assert "docs/built-in-jobs/platform-tables.md" in refusal(INSTALLER)
    assert "leave out the other options" in refusal(INSTALLER, "--engine")
    assert "--plan" not in run(platform.dsn(INSTALLER), "migrate", "--check")[2]
    drop_queue(platform)
    assert "`jobrunner migrate --plan`" in run(platform.dsn(INSTALLER), "migrate", "--check")[2]
    assert "a login of its own, with CREATEROLE, that is a member of platform" in refusal("platform")
    platform.conn.execute("drop schema mdm cascade")
    assert "run your own migrations first" in refusal(INSTALLER)
