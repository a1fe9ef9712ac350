"""What a first installation does or asks for beside a platform's tables, so that no step can be skipped."""

import re

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import call, claim_one, enqueue, make_tenant, value
from factories.outbox import make_endpoint
from hostplatform.manual import statements_of
from installed import try_install
from jobrunner import schema
from jobrunner.errors import SchemaError
from jobrunner.schema.removal import uninstall

pytestmark = pytest.mark.slow

TRIGGERS = {
    "aa_import": "aa_import_bulk_import",
    "aa_outbox_event": "aa_outbox_event_dispatch",
    "ddm_attachment": "ddm_attachment_virus_scan",
    "ddm_entity_type": "ddm_entity_type_gin_backfill",
    "ddm_entity_type_attribute": "ddm_entity_type_attribute_index_sync",
}
STAND_INS = """select string_agg(oid::regclass::text, ', ') from pg_class
    where relkind = 'r' and relowner in ('mdm_platform'::regrole, 'mdm_entity_owner'::regrole)"""
UPLOAD = "insert into mdm.{} (tenant_id, storage_key, size_bytes) select id, 'a', 1 from mdm.aa_tenant"
EVENT = "insert into mdm.aa_outbox_event (tenant_id, event_type, {0}) select id, {1}, {2} from mdm.aa_tenant"


@pytest.fixture
def platform(fresh_dsn, connect):
    """A platform without mdm jobs, whose own tables are like our stand-ins."""
    conn = connect(dsn=fresh_dsn)
    make_tenant(conn)
    conn.execute(f"create view keeps_them as select from {value(conn, STAND_INS)}")
    uninstall(fresh_dsn)
    conn.execute("drop view keeps_them")
    conn.execute("do $$ begin create role acme nologin; exception when duplicate_object then null; end $$")
    conn.execute("grant usage, create on schema mdm to acme")
    for table in TRIGGERS:
        conn.execute(f"alter table mdm.{table} owner to acme")
    return conn


def triggers(conn):
    query = """select c.relname::text, t.tgname::text from pg_trigger t join pg_class c on c.oid = t.tgrelid
        where t.tgfoid::regproc::text ~ '^mdm.enqueue_' and t.tgparentid = 0"""
    return dict(conn.execute(query).fetchall())


def kinds(conn):
    return [kind for (kind,) in conn.execute("select job_kind from mdm.aa_job order by id")]


def refusal(dsn):
    with pytest.raises(SchemaError) as raised:
        schema.migrate(dsn)
    return str(raised.value)


@pytest.mark.parametrize("installer", ["migrate", "psql", "plain SQL"])
def test_first_installation_creates_the_triggers_and_an_upgrade_does_not(pg_server, platform, fresh_dsn, installer):
    def install():
        if installer == "migrate":
            schema.migrate(fresh_dsn)
        elif installer == "psql":
            code, errors = try_install(pg_server.server, fresh_dsn)
            assert code == 0, errors
        else:
            platform.execute(schema.plain_sql().encode())

    platform.execute("""insert into mdm.aa_audit_log (action, object_type, object_id)
        values ('job_done', 'job', '700'), ('job_done', 'job', gen_random_uuid()), ('job_done', 'entity', '900')""")
    platform.execute(UPLOAD.format("ddm_attachment"))
    install()
    assert triggers(platform) == TRIGGERS
    platform.execute(UPLOAD.format("ddm_attachment"))
    assert platform.execute("select id, job_kind from mdm.aa_job order by id").fetchall() == [
        (701, "virus_scan"),  # for the upload that was waiting
        (702, "virus_scan"),
    ]

    platform.execute("drop trigger ddm_attachment_virus_scan on mdm.ddm_attachment")
    install()
    assert TRIGGERS.keys() - triggers(platform).keys() == {"ddm_attachment"}
    assert schema.check(fresh_dsn).current


def test_plain_sql_names_the_call_for_waiting_work_that_it_cannot_audit_yet(platform):
    platform.execute("alter type mdm.audit_action rename value 'job_enqueued' to 'other'")
    platform.execute(UPLOAD.format("ddm_attachment"))
    notices = []
    platform.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    platform.execute(schema.plain_sql().encode())
    [statement] = re.findall(r'after the commit, run "(.*?)"', str(notices))
    platform.execute(statement)
    assert kinds(platform) == ["virus_scan"]


def test_triggers_come_with_the_kinds_and_go_with_an_uninstall(platform, fresh_dsn):
    schema.migrate(fresh_dsn, engine_only=True)
    platform.execute(schema.plain_sql().encode())
    assert triggers(platform) == TRIGGERS
    uninstall(fresh_dsn)
    assert triggers(platform) == {}
    platform.execute(UPLOAD.format("ddm_attachment"))


def test_installation_that_fails_at_a_trigger_continues_with_the_next_run(platform, fresh_dsn):
    platform.execute("""
        create function public.refuse() returns event_trigger language plpgsql as $$ begin
          assert not exists (select from pg_trigger where tgname = 'ddm_attachment_virus_scan'), 'not today';
        end $$;
        create event trigger refuse on ddl_command_end when tag in ('CREATE TRIGGER') execute function refuse()""")
    assert "not today" in refusal(fresh_dsn)
    platform.execute("drop event trigger refuse")
    schema.migrate(fresh_dsn)
    assert triggers(platform) == TRIGGERS


def test_view_is_skipped_and_the_printed_trigger_serves_its_table(platform, fresh_dsn, caplog):
    platform.execute("""alter table mdm.ddm_attachment rename to upload;
        set role acme;
        create view mdm.ddm_attachment as select * from mdm.upload""")
    schema.migrate(fresh_dsn)
    assert TRIGGERS.keys() - triggers(platform).keys() == {"ddm_attachment"}
    [statement] = re.findall(r"create trigger .*\(\)", caplog.text)
    platform.execute(f"{statement.replace('<table>', 'mdm.upload')}; reset role")
    platform.execute(UPLOAD.format("upload"))
    assert kinds(platform) == ["virus_scan"]


def test_partitions_get_the_trigger_also_when_they_are_added_later(platform, fresh_dsn):
    partition = "create table mdm.part{0} partition of mdm.ddm_attachment for values with (modulus 2, remainder {0})"
    platform.execute(f"""alter table mdm.ddm_attachment rename to upload;
        set role acme;
        create table mdm.ddm_attachment (like mdm.upload including defaults) partition by hash (id);
        {partition.format(0)}""")
    schema.migrate(fresh_dsn)
    platform.execute(f"{partition.format(1)}; reset role")
    platform.execute(UPLOAD.format("ddm_attachment"))
    assert kinds(platform) == ["virus_scan"]
    platform.execute("select mdm.cancel_job(id) from mdm.aa_job")
    uninstall(fresh_dsn)
    assert triggers(platform) == {}


def test_platforms_trigger_with_our_name_is_not_taken_for_ours(platform, fresh_dsn):
    platform.execute("""create trigger ddm_attachment_virus_scan before update on mdm.ddm_attachment
        for each row execute function suppress_redundant_updates_trigger()""")
    [rename] = statements_of(refusal(fresh_dsn))
    platform.execute(rename)
    schema.migrate(fresh_dsn)
    assert triggers(platform) == TRIGGERS


def test_installer_needs_only_the_printed_privilege_for_the_triggers(platform, fresh_dsn):
    login = f"installer_{platform.info.dbname}"
    platform.execute(f"""
        create role {login} login createrole in role mdm_owner, mdm_platform, mdm_entity_owner;
        alter schema mdm owner to {login};
        grant create, temporary on database {platform.info.dbname} to {login}""")
    try:
        dsn = make_conninfo(fresh_dsn, user=login)
        statements = statements_of(refusal(dsn))
        assert statements == [f"grant trigger on mdm.{table} to {login};" for table in TRIGGERS]
        assert value(platform, "select to_regclass('mdm.aa_job')") is None
        platform.execute(" ".join(statements))
        schema.migrate(dsn)
        assert triggers(platform) == TRIGGERS
    finally:
        platform.execute(f"reassign owned by {login} to current_user; drop owned by {login}; drop role {login}")


def test_platform_without_a_suppression_list_gets_a_table_that_the_manual_can_use(platform, fresh_dsn, caplog):
    platform.execute("""drop table mdm.aa_email_suppression;
        alter default privileges in schema mdm grant all on tables to acme""")
    report = refusal(fresh_dsn)
    assert "mdm.aa_email_suppression is missing" in report
    assert statements_of(report) == [], "whoever pastes the report may have a list with another name"
    platform.execute(" ".join(re.findall(r"^  -- (.*)", report, re.MULTILINE)))
    caplog.clear()
    schema.migrate(fresh_dsn)
    assert "lacks an index, without which each mail" not in caplog.text
    assert not value(platform, "select has_table_privilege('acme', 'mdm.aa_email_suppression', 'select')")
    for _ in range(2):
        platform.execute("""insert into mdm.aa_email_suppression (tenant_id, address, reason)
            values (null, 'billing@example.org', 'bounce') on conflict do nothing""")
    assert value(platform, "select count(*) from mdm.aa_email_suppression") == 1


def posted(conn):
    make_endpoint(conn, value(conn, "select id from mdm.aa_tenant"))
    enqueue(conn, "outbox_dispatch")
    job = claim_one(conn, "outbox_dispatch")
    call(conn, "claim_webhooks", job_id=job["id"], lease_no=job["lease_no"])
    query = "select e.event_type from mdm.aa_webhook_delivery d join mdm.aa_outbox_event e on e.id = d.event_id"
    return sorted(name for (name,) in conn.execute(query))


def test_events_that_the_platform_has_closed_are_not_posted(platform, fresh_dsn):
    platform.execute("alter table mdm.aa_outbox_event add status text, drop dispatched_at, drop planned_at")
    for status in "pending", "dispatched", "skipped", "failed":
        platform.execute(EVENT.format("status, created_at", f"'was {status}'", f"'{status}', '2020-01-01'"))
    assert "posted again (3 where" in refusal(fresh_dsn)
    platform.execute("alter table mdm.aa_outbox_event add dispatched_at timestamptz, add planned_at timestamptz")
    assert "posted again (3 where" in refusal(fresh_dsn)
    platform.execute("update mdm.aa_outbox_event set dispatched_at = created_at where status <> 'pending'")
    schema.migrate(fresh_dsn)
    for status in "pending", "dispatched", "SKIPPED":  # the old dispatcher may still be running
        platform.execute(EVENT.format("status", f"'{status}'", f"'{status}'"))
    assert posted(platform) == ["pending", "was pending"]


@pytest.mark.parametrize(("column", "done"), [("varchar(9) default 'NEW'", "'SENT'"), ("int default 0", "1")])
def test_events_with_the_default_status_are_still_to_be_posted(platform, fresh_dsn, column, done):
    platform.execute(f"alter table mdm.aa_outbox_event add status {column}")
    platform.execute(EVENT.format("status", "'done'", done))
    platform.execute(EVENT.format("payload", "'open'", "'{}'"))
    assert "posted again (1 where" in refusal(fresh_dsn)
    platform.execute("update mdm.aa_outbox_event set dispatched_at = created_at where event_type = 'done'")
    schema.migrate(fresh_dsn)
    assert posted(platform) == ["open"]


def test_old_events_without_a_status_stop_a_first_installation(platform, fresh_dsn):
    platform.execute(EVENT.format("created_at", "'old'", "now() - interval '8 days'"))
    platform.execute(EVENT.format("created_at", "'new'", "now()"))
    assert "posted again (1 where" in refusal(fresh_dsn)
    platform.execute("update mdm.aa_outbox_event set dispatched_at = created_at where event_type = 'old'")
    schema.migrate(fresh_dsn)
    assert posted(platform) == ["new"]
