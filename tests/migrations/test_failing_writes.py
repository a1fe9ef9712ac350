"""`doctor` knows when a migration of the platform makes our triggers, the feed or an enqueue fail."""

import psycopg
import pytest

from factories.jobs import make_tenant, value
from jobrunner.schema.writes import NEEDS, find_failing_writes

pytestmark = pytest.mark.quick

TRIGGER_FUNCTIONS = """
    select distinct p.proname::text
    from pg_trigger t
    join pg_class c on c.oid = t.tgrelid and c.relowner in ('mdm_platform'::regrole, 'mdm_entity_owner'::regrole)
    join pg_proc p on p.oid = t.tgfoid and p.pronamespace = 'mdm'::regnamespace
    where c.relname !~ '^aa_principal'"""
# For each table, statements that take its triggers through every branch. {name} stands for a column's present name.
WRITES = {
    "ddm_entity_type": [
        "insert into mdm.ddm_entity_type ({type_key}, {is_external_source_target}) values ('other', true)",
        "update mdm.ddm_entity_type set {deleted_at} = now()",
    ],
    "ddm_entity_type_attribute": [
        "insert into mdm.ddm_entity_type_attribute ({entity_type_id}, {attribute_key}, {searchable})"
        " values (%(type)s, 'name', true)",
        "update mdm.ddm_entity_type_attribute set {sortable} = true",
    ],
    "ddm_entity": [
        "insert into mdm.ddm_entity ({tenant_id}, {entity_type_id}, {entity_key}) values (%(tenant)s, %(type)s, 'a')",
        "update mdm.ddm_entity set {entity_key} = 'new'",
    ],
    "ddm_attachment": [
        "insert into mdm.ddm_attachment ({tenant_id}, {storage_key}, {size_bytes}) values (%(tenant)s, 'a', 1)",
        "update mdm.ddm_attachment set {size_bytes} = 2",
    ],
    "aa_import": [
        "insert into mdm.aa_import ({tenant_id}, {entity_type_id}, {status}) values (%(tenant)s, %(type)s, 'pending')"
    ],
    "aa_webhook_endpoint": [
        "insert into mdm.aa_webhook_endpoint ({tenant_id}, {url}, {secret}, {max_concurrency})"
        " values (%(tenant)s, 'https://example.org', repeat('A', 32), 1)",
        "update mdm.aa_webhook_endpoint set {max_concurrency} = 2",
    ],
}
OUTBOX = """
    create type public.state as enum ('pending', 'dispatched', 'failed');
    create table public.outbox (
      id uuid default gen_random_uuid(), tenant_id uuid, status public.state default 'pending', topic text, body jsonb,
      note text);
    select mdm.feed_outbox('public.outbox', $$topic, 'entity', id, body -- our names$$)"""
AUDIT_VIEW = """
    delete from mdm.aa_audit_log;
    alter table mdm.aa_audit_log rename to audit_trail;
    create view mdm.aa_audit_log as select * from mdm.audit_trail;
    grant select, insert on mdm.aa_audit_log to mdm_owner"""


@pytest.fixture
def platform(conn):
    with conn.transaction(force_rollback=True):
        yield conn


def problems(conn, role="mdm_monitor"):
    with conn.transaction(force_rollback=True):
        conn.execute(f"set local role {role}")
        return [problem for problem, _ in find_failing_writes(conn)]


def columns_of(conn, table):
    query = "select attname::text from pg_attribute where attrelid = %s::regclass and attnum > 0 and not attisdropped"
    return [name for (name,) in conn.execute(query, [f"mdm.{table}"])]


def test_every_trigger_function_has_its_needs_listed(conn):
    reads_only_for_its_message = {"_refuse_webhook_secret"}
    assert {name for (name,) in conn.execute(TRIGGER_FUNCTIONS)} - reads_only_for_its_message == set(NEEDS)


@pytest.mark.parametrize("table", WRITES)
def test_renamed_column_is_reported_if_and_only_if_a_write_fails(platform, table):
    platform.execute("""
        alter table mdm.ddm_entity_type add deleted_at timestamptz;
        select mdm.set_search_vector_function('mdm.folded_vector')""")
    given = {
        "tenant": make_tenant(platform),
        "type": value(platform, "insert into mdm.ddm_entity_type (type_key) values ('thing') returning id"),
    }
    names = {each: {name: name for name in columns_of(platform, each)} for each in WRITES}
    for column in names[table]:
        with platform.transaction(force_rollback=True):
            platform.execute(f"alter table mdm.{table} rename {column} to renamed")
            platform.execute("discard plans")
            found = problems(platform)
            present = names | {table: names[table] | {column: "renamed"}}
            try:
                for each in sorted(WRITES, key=lambda name: name != "ddm_entity_type_attribute"):
                    for statement in WRITES[each]:
                        platform.execute(statement.format(**present[each]), given)
            except psycopg.errors.UndefinedColumn:
                assert f"mdm.{table}.{column}" in "".join(found)
            else:
                assert found == []


def test_trigger_behind_a_view_is_checked_unless_it_is_disabled(platform):
    platform.execute("""
        alter table mdm.ddm_attachment rename to file;
        create view mdm.ddm_attachment as select * from mdm.file;
        drop trigger ddm_attachment_forget_virus_scan on mdm.file;
        alter table mdm.file rename storage_key to path""")
    assert problems(platform) == [
        "writes to mdm.file fail, because trigger ddm_attachment_virus_scan reads the missing mdm.file.storage_key"
    ]
    platform.execute("alter table mdm.file disable trigger ddm_attachment_virus_scan")
    assert problems(platform) == []


def test_column_that_the_registered_function_reads_is_checked(platform):
    platform.execute("""
        alter table mdm.ddm_entity add label text;
        create function public.labels(e mdm.ddm_entity, keys text[]) returns tsvector language sql
          as $$ select to_tsvector('simple', e.label) -- formerly e.title $$;
        select mdm.set_search_vector_function('public.labels')""")
    assert problems(platform) == []
    platform.execute("alter table mdm.ddm_entity rename label to caption")
    assert "mdm.ddm_entity.label" in "".join(problems(platform))


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ("alter table public.outbox rename topic to subject", 'column "topic" does not exist'),
        ("alter table public.outbox rename tenant_id to customer", 'column "tenant_id" does not exist'),
        ("alter table public.outbox alter body type text", 'column "payload" is of type jsonb'),
        ("alter type public.state rename value 'pending' to 'new'", "invalid input value"),
        ("alter type public.state rename value 'failed' to 'dead'", "invalid input value"),
        ("alter table public.outbox rename note to remark", None),
        ('alter table public.outbox rename to "{Events}"', None),
    ],
)
def test_feed_is_checked_without_privileges_on_its_table(platform, change, error):
    platform.execute(OUTBOX)
    platform.execute(change)
    found = problems(platform)
    assert len(found) == bool(error)
    assert (error or "") in "".join(found)


def test_key_that_outgrows_an_old_feed_is_reported_until_the_call_is_repeated(platform):
    platform.execute("alter table mdm.aa_outbox_event add platform_event_id int")
    platform.execute(OUTBOX.replace("id uuid default gen_random_uuid()", "id int"))
    assert problems(platform) == []
    platform.execute("alter table public.outbox alter id type bigint")
    assert "platform_event_id" in "".join(problems(platform))

    platform.execute(OUTBOX.split(";")[-1])
    platform.execute("alter function mdm.copy_fed_events() set plpgsql_check.profiler = off")
    assert problems(platform) == []
    insert = "insert into public.outbox (id, tenant_id, topic, body) values (5000000000, %s, 'a', '{}')"
    platform.execute(insert, [make_tenant(platform)])
    platform.execute("update mdm.aa_outbox_event set dispatched_at = now()")
    assert value(platform, "select status::text from public.outbox") == "dispatched"


def test_dropped_vector_function_is_reported_until_another_is_chosen(platform):
    platform.execute("""
        create function public.empty(e mdm.ddm_entity, keys text[]) returns tsvector language sql
          as $$ select ''::tsvector $$;
        select mdm.set_search_vector_function('public.empty');
        drop function public.empty cascade""")
    assert "search vectors was dropped" in "".join(problems(platform))
    platform.execute("select mdm.set_search_vector_function(null)")
    assert problems(platform) == []


def test_mandatory_column_behind_a_view_of_the_audit_log_is_found_by_any_login(platform):
    platform.execute(AUDIT_VIEW)
    assert problems(platform) == []
    platform.execute("alter table mdm.audit_trail add origin text not null")
    assert "mdm.audit_trail.origin" in "".join(problems(platform))
    platform.execute("alter table mdm.audit_trail alter origin set default 'jobs'")
    assert problems(platform) == []


def test_installer_tries_an_audit_entry_and_leaves_none(platform):
    entries = value(platform, "select count(*) from mdm.aa_audit_log")
    assert problems(platform, "none") == []
    assert value(platform, "select count(*) from mdm.aa_audit_log") == entries
    platform.execute("alter table mdm.aa_audit_log add constraint no_jobs check (object_type <> 'job') not valid")
    assert "no_jobs" in "".join(problems(platform, "none"))
