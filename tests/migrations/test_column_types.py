"""A platform's columns: the interchangeable types fit every function, and the others are refused with a remedy."""

import re
from datetime import UTC, datetime

import pytest

from factories.jobs import call, claim_one, enqueue, finish, make_kind, value
from factories.waits import send, start_parent, wait
from hostplatform.columntypes import PLATFORMS, add_triggers, create_platform
from hostplatform.manual import recipes, statements_of
from incli import run
from jobrunner import schema
from jobrunner.errors import SchemaError
from servers.cluster import missing

MISFITS = r"""
    select p.proname, c.lineno, c.message, c.detail
    from pg_proc p
    join pg_language l on l.oid = p.prolang and l.lanname = 'plpgsql'
    left join pg_trigger t on t.tgfoid = p.oid
    cross join lateral plpgsql_check_function_tb(p.oid, coalesce(t.tgrelid, 0), fatal_errors => false) c
    where p.pronamespace = 'mdm'::regnamespace
      and (p.prorettype <> 'trigger'::regtype or t.oid is not null)
      and p.proname !~ 'schedule_cleanup'  -- needs pg_cron
      and c.level = 'error'"""
CHANGE = "Change the type of a column"
OWN_COLUMNS = """
    select c.relname, a.attname, format_type(a.atttypid, a.atttypmod)
    from pg_class c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0
    where c.relnamespace = 'mdm'::regnamespace and c.relkind = 'r'"""
OUR_RULES = """
    select viewname, definition from pg_views where schemaname = 'mdm'
    union all select tablename, policyname || qual from pg_policies
    union all select tgname, pg_get_triggerdef(oid) from pg_trigger where not tgisinternal
    order by 1, 2"""
ERRORS = (
    "aa_email_log.error",
    "aa_import.error",
    "aa_import_row.error",
    "aa_webhook_delivery.last_error",
    "ddm_attachment.virus_scan_result",
    "ddm_entity_type_attribute.index_error",
)


@pytest.fixture
def platform(empty_dsn, connect):
    return connect(dsn=empty_dsn)


def refusal(dsn):
    with pytest.raises(SchemaError) as raised:
        schema.migrate(dsn)
    return str(raised.value)


def drop_our_views(platform, *columns):
    """Run the first step of the recipe for these columns."""
    listed = ", ".join("('mdm.{}'::regclass, '{}')".format(*column.split(".")) for column in columns)
    query = recipes(CHANGE)[0].text.replace("\\gexec", "")
    platform.execute(value(platform, re.sub(r"in \(\(.*", f"in ({listed})", query)))


@pytest.mark.quick
@pytest.mark.parametrize("name", PLATFORMS)
def test_every_function_fits_the_interchangeable_types(conn, empty_dsn, platform, name):
    if not value(conn, "select exists (select from pg_available_extensions where name = 'plpgsql_check')"):
        missing("plpgsql_check", "this server has no such extension")
    create_platform(platform, conn, PLATFORMS[name])
    schema.migrate(empty_dsn)
    add_triggers(platform, conn)
    platform.execute("create extension plpgsql_check")
    misfits = platform.execute(MISFITS).fetchall()
    assert misfits == [], "\n".join(map(str, misfits))


def test_short_columns_for_errors_are_refused_with_the_sql_that_widens_them(conn, empty_dsn, platform):
    create_platform(platform, conn, dict.fromkeys(ERRORS, "varchar(255)") | {"aa_tenant.name": "varchar(20)"})
    platform.execute("create index on mdm.aa_import (error); alter table mdm.aa_import add check (error <> '')")
    report = refusal(empty_dsn)
    assert sorted(re.findall(r"column mdm\.(\S+) holds only 255 characters", report)) == sorted(ERRORS)
    assert "has 6 obstacles" in report
    for statement in statements_of(report):
        platform.execute(statement)
    assert schema.migrate(empty_dsn).migrations


@pytest.mark.parametrize("behind", ["domain", "view"])
def test_short_column_is_found_behind_a_domain_or_view(conn, empty_dsn, platform, behind):
    platform.execute("create domain short as varchar(255); create domain message as short")
    create_platform(platform, conn, {"aa_email_log.error": {"domain": "message", "view": "varchar(255)"}[behind]})
    if behind == "view":
        platform.execute("alter table mdm.aa_email_log rename to log; create view mdm.aa_email_log as table mdm.log")
    report = refusal(empty_dsn)
    assert 'error holds only 255 characters, but an error can have 8192. See "Change the type of a column"' in report
    assert statements_of(report) == []


def test_other_types_of_the_same_category_are_refused(conn, empty_dsn, platform):
    types = {
        "aa_outbox_event.created_at": "timestamp without time zone",
        "aa_outbox_event.event_type": "character",
        "aa_email_log.sent_at": "date",
        "ddm_attachment.storage_key": "name",
        "ddm_attachment.size_bytes": "real",
        "aa_webhook_delivery.lease_no": "integer",
        "ddm_entity.attributes": "document",
    }
    platform.execute("create domain document as jsonb")
    create_platform(platform, conn, types)
    assert dict(re.findall(r"column mdm\.(\S+) is (.*) instead of", refusal(empty_dsn))) == types


def test_installed_platform_can_follow_the_recipe_where_our_views_use_the_columns(conn, empty_dsn, platform):
    create_platform(platform, conn, {})
    schema.migrate(empty_dsn)
    views = "select relname, unnest(relacl)::text from pg_class where relkind = 'v' order by 1, 2"
    before = platform.execute(views).fetchall()
    # As an earlier release would have accepted it.
    definition = value(platform, "select pg_get_viewdef('mdm.v_webhook_dlq')")
    platform.execute(f"""
        drop view mdm.v_webhook_dlq;
        alter table mdm.aa_webhook_delivery alter last_error type varchar(255);
        alter table mdm.aa_outbox_event alter created_at type timestamp(3),
          alter created_at set default timezone('utc', now());
        alter table mdm.aa_email_log alter provider type char(20);
        create view mdm.v_webhook_dlq as {definition}
        alter view mdm.v_webhook_dlq owner to mdm_owner;
        insert into mdm.aa_tenant (id) values (gen_random_uuid());
        insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, object_id, created_at)
        select id, 'changed', 'entity', '1', '2026-01-15 13:00' from mdm.aa_tenant""")
    report = refusal(empty_dsn)
    assert "has 2 obstacles" in report
    assert "Only a warning: column mdm.aa_email_log.provider is character" in report
    assert statements_of(report) == [], "PostgreSQL would refuse them"
    assert report.count('See "Change the type of a column"') == 3
    assert "created_at is timestamp without time zone" in run(empty_dsn, "doctor")[1]

    drop_our_views(platform, "aa_webhook_delivery.last_error", "aa_outbox_event.created_at")
    platform.execute("alter table mdm.aa_webhook_delivery alter last_error type text")
    conversion = recipes(CHANGE)[1].text.split("\n\n")[1].replace("UTC", "Europe/Berlin")
    platform.execute(conversion.replace("ddm_entity", "aa_outbox_event").replace("updated_at", "created_at"))
    schema.migrate(empty_dsn)
    assert platform.execute(views).fetchall() == before
    assert value(platform, "select created_at from mdm.aa_outbox_event") == datetime(2026, 1, 15, 12, tzinfo=UTC)
    assert value(platform, "update mdm.aa_outbox_event set created_at = default returning created_at = now()")


def test_recipe_frees_every_column_and_leaves_scans_working(conn, empty_dsn, platform):
    create_platform(platform, conn, {})
    platform.execute("""
        drop table mdm.aa_import_row, mdm.aa_webhook_delivery;  -- their stand-ins get policies on the parents
        create function mdm.tenant_setting() returns text return 'app.tenant_id'""")
    columns = platform.execute(OWN_COLUMNS).fetchall()
    schema.migrate(empty_dsn)
    before = platform.execute(OUR_RULES).fetchall()

    drop_our_views(platform, *(f"{table}.{name}" for table, name, _ in columns))
    lift, restore = platform.execute(re.findall(r"(?s)select.*(?=\\gset)", recipes(CHANGE)[2].text)[0]).fetchone()
    changes = [f"alter table mdm.{table} alter {name} type {type_name};" for table, name, type_name in columns]
    platform.execute("".join([lift, *changes, restore]))
    schema.migrate(empty_dsn)

    assert platform.execute(OUR_RULES).fetchall() == before
    platform.execute("""
        with tenant as (insert into mdm.aa_tenant values (gen_random_uuid(), 'Acme') returning id)
        insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes) select id, 'a', 1 from tenant""")
    assert value(platform, "select job_kind from mdm.aa_job") == "virus_scan"


def test_timeline_is_whole_although_the_audit_log_rounds_its_times(conn, empty_dsn, platform):
    create_platform(platform, conn, {"aa_audit_log.occurred_at": "timestamptz(0)"})
    schema.migrate(empty_dsn, engine_only=True)
    make_kind(platform, "noop")
    job_id = enqueue(platform, "noop")
    finish(platform, claim_one(platform, "noop"))
    parent = start_parent(platform)
    wait(platform, parent, {"signal": "approval"})
    send(platform, "approval")
    platform.execute("""
        update mdm.aa_job set created_at = '2026-01-01 12:00:00.1Z', claimed_at = '2026-01-01 12:00:00.2Z',
          completed_at = '2026-01-01 12:00:00.3Z'
        where job_kind = 'noop';
        update mdm.aa_audit_log set occurred_at = '2026-01-01 12:00:00.3Z'""")
    assert [row["event"] for row in call(platform, "job_timeline", job_id=job_id)] == ["enqueued", "started", "done"]
    sender = "select mdm._signal_sender('approval', null, '2026-01-01 12:00:00.2Z')"
    assert value(platform, sender) == platform.info.user


@pytest.mark.parametrize("types", [None, {"name": "varchar(63)"}, {"text": "citext", "name": "citext"}], ids=str)
def test_enqueue_reads_no_other_principals_after_the_printed_sql(conn, empty_dsn, platform, caplog, types):
    create_platform(platform, conn, types or {})
    platform.execute("""
        drop index mdm.aa_principal_tenant_pkey;
        insert into mdm.aa_principal (name) select 'user ' || n from generate_series(1, 5000) n;
        insert into mdm.aa_principal_tenant select id, gen_random_uuid() from mdm.aa_principal""")
    if not types:
        platform.execute("drop index mdm.aa_principal_name_key; alter table mdm.aa_principal drop role_name; analyze")
        report = refusal(empty_dsn)
    else:
        platform.execute("analyze")
        schema.migrate(empty_dsn, engine_only=True)
        report = caplog.text
    for statement in statements_of(report):
        platform.execute(statement)
    caplog.clear()
    schema.migrate(empty_dsn, engine_only=True)
    assert "lacks an index" not in caplog.text

    make_kind(platform, "noop")
    read = """select sum(seq_tup_read + idx_tup_fetch) from pg_stat_xact_user_tables
        where relname in ('aa_principal', 'aa_principal_tenant')"""
    with platform.transaction():
        before = value(platform, read)
        enqueue(platform, "noop")
        assert value(platform, read) - before < 20
