"""A platform's ordinary migrations and tools, one after the other, after it has adopted the jobs."""

import json

import pytest

from doclogins import INSTALLER
from hostplatform.database import DEAD_MAIL, NORD, STOPPED_MAIL, running_platform
from hostplatform.manual import ADOPTION, ROLES, Files, recipes, search_vectors
from hostplatform.owner import dump_schema, grant_on_all_tables, proposed_changes, reflect
from runnerkit import run

VECTOR_TRIGGER = """
    create trigger ddm_entity_search_vector before insert or update on mdm.ddm_entity
    for each row execute function mdm._set_search_vector('if changed')"""
FEED = "select mdm.feed_outbox('mdm.platform_outbox_event', 'topic, object_type, object_id, payload')"
OWN_TABLES = "select relname from pg_class where relkind = 'r' and relowner::regrole::text ~ '^platform'"
UPLOAD = f"insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes) values ({NORD}, 'good', 4)"


@pytest.fixture
def platform(tmp_path):
    with running_platform(tmp_path) as platform:
        platform.follow(ROLES)
        Files([*ADOPTION, *search_vectors()]).rehearse(platform)
        platform.add_operators()
        platform.execute(platform.dsn(INSTALLER), VECTOR_TRIGGER)
        yield platform


def migrate(platform, *statements):
    platform.execute(platform.dsn("platform"), *statements)


def failures(platform):
    code, out, log = run(platform.dsn("ops"), "doctor", "--json")
    found = [each["found"] for each in json.loads(out) if each["state"] == "fail"]
    assert code == bool(found), log
    return "\n".join(found)


def rename_columns(platform):
    migrate(
        platform,
        "alter table mdm.ddm_attachment rename checksum to sha256",
        "alter table mdm.ddm_entity rename created_by to author",
        "alter table mdm.ddm_attachment rename storage_key to path",
        "alter table mdm.platform_outbox_event rename event_type to topic",
    )
    found = failures(platform)
    assert "reads the missing mdm.ddm_attachment.storage_key" in found
    assert "mdm.platform_outbox_event no longer fits its feed" in found
    migrate(platform, "alter table mdm.ddm_attachment rename path to storage_key")
    platform.execute(platform.dsn(INSTALLER), FEED)


def widen_types(platform):
    migrate(
        platform,
        "alter table mdm.ddm_attachment alter storage_key type varchar(2000), alter size_bytes type numeric",
        "alter table mdm.ddm_entity alter entity_key type varchar(500)",
        "alter table mdm.ddm_entity_type_attribute alter attribute_key type varchar(200)",
        "alter table mdm.platform_outbox_event alter topic type varchar(200)",
    )
    platform.follow(recipes("Change the type of a column"))


def add_columns_with_defaults(platform):
    added = "add source text not null default 'manual', add token uuid not null default gen_random_uuid()"
    migrate(platform, *(f"alter table mdm.{table} {added}" for table in platform.column(OWN_TABLES)))


def add_enum_labels(platform):
    enums = "select oid::regtype::text from pg_type where typtype = 'e' and typowner = 'platform'::regrole"
    migrate(platform, *(f"alter type {enum} add value 'on_hold'" for enum in platform.column(enums)))


def grant(platform):
    readable = """select relname from pg_class
        where relowner::regrole::text ~ '^mdm_' and relkind = 'r'
          and has_table_privilege('platform_app', oid, 'select')"""
    before = set(platform.column(readable))
    migrate(platform, "create table mdm.invoice (id int primary key)", "revoke all on mdm.invoice from platform_app")
    grant_on_all_tables(platform.dsn("platform"), "platform_app")
    platform.execute(platform.app_dsn(), "select from mdm.invoice")
    assert set(platform.column(readable)) == before


def dump(platform):
    pg_bin = platform.server.server.bin
    assert dump_schema(pg_bin, platform.dsn("platform")) == dump_schema(pg_bin, platform.uri)


def application_and_jobs_still_work(platform):
    platform.execute(
        platform.app_dsn(),
        UPLOAD,
        f"insert into mdm.platform_outbox_event (tenant_id, topic) values ({NORD}, 'after the chores')",
        f"select mdm.send_email({NORD}, '{{ada@example.org}}', 'after the chores', 'Hallo')",
        "update mdm.ddm_entity_type_attribute set searchable = true",
        """update mdm.ddm_entity set attributes = attributes || '{"name": "Spandau"}' where entity_key = 'ber'""",
    )
    platform.drain()
    assert platform.unfinished() == [DEAD_MAIL, STOPPED_MAIL]
    assert "after the chores" in platform.subjects()
    assert "pending" not in platform.column("select virus_scan_status::text from mdm.ddm_attachment")
    assert platform.column("select status::text from mdm.platform_outbox_event where topic ~ 'chores'") == [
        "dispatched"
    ]
    assert platform.column("select entity_key from mdm.ddm_entity where search_vector @@ 'spandau:A'") == ["ber"]


def test_chores_in_a_row(platform):
    for chore in rename_columns, widen_types, add_columns_with_defaults, add_enum_labels, grant, dump:
        chore(platform)
        assert failures(platform) == "", chore.__name__
    models = reflect(platform.dsn("platform"), only=platform.column(OWN_TABLES))
    application_and_jobs_still_work(platform)  # which builds indexes that the models lack
    assert proposed_changes(platform.dsn("platform"), models) == []
    platform.assert_healthy()
