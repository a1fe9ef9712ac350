"""`jobrunner uninstall` removes what is ours, and only that."""

import pytest
from psycopg.conninfo import make_conninfo

from factories.entities import add_entities, make_type
from factories.jobs import enqueue, make_job, make_tenant, status, value
from incli import run
from installed import bind_to_tenant, dump, hand_to_plain_owner
from jobrunner import schema
from jobrunner.errors import JobrunnerError
from runnerkit import eventually
from sessions import background, result


def exists(conn, table):
    return value(conn, "select to_regclass(%s) is not null", table)


def tables(conn):
    query = "select array(select relname::text from pg_class where relnamespace = %s::regnamespace and relkind = 'r')"
    return set(value(conn, query, "mdm"))


def test_uninstall_previews_and_then_removes_everything(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    make_job(conn, "dlq")
    code, output, error = run(fresh_dsn, "uninstall")
    assert (code, "1 dlq" in output, "aa_job_kind" in output, "--yes" in error) == (0, True, True, True)
    assert exists(conn, "mdm.aa_job")
    assert run(fresh_dsn, "uninstall", "--yes")[::2] == (0, "")
    assert value(conn, "select to_regnamespace('mdm')") is None
    owned = "select count(*) from pg_shdepend s join pg_database d on d.oid = s.dbid where datname = current_database()"
    eventually(lambda: value(conn, owned) == 0)


@pytest.mark.parametrize("state", ["pending", "running"])
def test_refuses_while_a_job_is_open(fresh_dsn, connect, state):
    make_job(connect(dsn=fresh_dsn), state)
    with pytest.raises(JobrunnerError, match=f"1 {state}"):
        schema.uninstall(fresh_dsn)


def test_waits_for_an_uncommitted_job_and_refuses(fresh_dsn, connect):
    producer, observer = connect(dsn=fresh_dsn), connect(dsn=fresh_dsn)
    with producer.transaction():
        enqueue(producer)
        removal = background(schema.uninstall, fresh_dsn)
        eventually(lambda: value(observer, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"))
    with pytest.raises(JobrunnerError, match="1 pending"):
        result(removal)


def test_refuses_a_login_that_cannot_see_all_jobs(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    bind_to_tenant(conn, "test_mdm_owner", make_tenant(conn))
    with pytest.raises(JobrunnerError, match="bound to tenants"):
        schema.uninstall(make_conninfo(fresh_dsn, user="test_mdm_owner"))


@pytest.mark.slow
def test_refuses_while_pg_cron_runs_the_maintenance(cron_dsn, connect):
    conn = connect(dsn=cron_dsn)
    conn.execute("delete from mdm.aa_job; select mdm.schedule_cleanup()")
    with pytest.raises(JobrunnerError, match="unschedule_cleanup"):
        schema.uninstall(cron_dsn, dry_run=True)


def test_names_what_depends_on_us_and_removes_nothing(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("create table public.orders (state mdm.job_status)")
    with pytest.raises(JobrunnerError, match="column state of table orders"):
        schema.uninstall(fresh_dsn)
    assert status(conn, enqueue(conn)) == "pending"


@pytest.mark.slow
def test_names_all_obstacles_at_once_and_advises_cancelling_last(own_server, connect):
    superuser = own_server.dsn()
    installer = hand_to_plain_owner(superuser, "installer", "createrole")
    schema.migrate(installer)
    schema.migrate(superuser)  # adds the event triggers, as `doctor` advises
    conn = connect(dsn=installer)
    conn.execute(
        """create table public.upload (state mdm.job_status, job_id bigint references mdm.aa_job);
           create trigger scan after update on public.upload for each row execute function mdm.enqueue_virus_scan();
           create view public.dead as select * from mdm.v_job_dlq;
           create function public.hook(mdm.aa_job) returns int return 1"""
    )
    job_id = enqueue(conn)

    code, _, message = run(installer, "uninstall")
    assert code == 1
    assert [line.split(": ")[0].strip(" -") for line in message.splitlines()[1:]] == [
        "this login may not drop event trigger mdm_refuse_other_ddl, event trigger mdm_refuse_other_tables",
        "column state of table upload depends on type mdm.job_status",
        "constraint upload_job_id_fkey on table upload depends on index mdm.aa_job_pkey",
        "function hook(mdm.aa_job) depends on type mdm.aa_job",
        "trigger scan on table upload depends on function mdm.enqueue_virus_scan()",
        "view dead depends on view mdm.v_job_dlq",
        "jobs are open (1 pending)",
    ]
    assert "or as a superuser" in message
    assert "cancel" not in message
    assert "login that installed" not in message

    conn.execute("drop table public.upload; drop view public.dead; drop function public.hook")
    assert "cancel" not in run(installer, "uninstall")[2]
    assert "jobs cancel" in run(superuser, "uninstall")[2]
    conn.execute("select mdm.cancel_job(%s)", [job_id])
    with conn.transaction(force_rollback=True):  # the manual's way without Python needs no superuser
        conn.execute("drop schema if exists mdm cascade")
        assert value(conn, "select count(*) from pg_event_trigger") == 0
    assert run(superuser, "uninstall", "--yes")[0] == 0
    assert value(conn, "select to_regnamespace('mdm')") is None


@pytest.mark.slow
def test_master_data_stays_and_a_new_installation_uses_it(pg_server, fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    add_entities(conn, make_tenant(conn), make_type(conn), [{"name": "Oslo"}])
    conn.execute("insert into mdm.aa_audit_log (action, object_type, object_id) values ('job_done', 'job', '900')")
    before = dump(pg_server.server, fresh_dsn)
    schema.uninstall(fresh_dsn)
    assert tables(conn) == {"aa_tenant", "aa_principal", "aa_audit_log", "ddm_entity_type", "ddm_entity"}
    assert value(conn, "select to_regtype('mdm.email_status')") is None
    assert value(conn, "update mdm.ddm_entity set attributes = attributes returning attributes") == {"name": "Oslo"}
    schema.migrate(fresh_dsn)
    assert dump(pg_server.server, fresh_dsn) == before
    assert enqueue(conn, "cleanup_jobs") == 901  # after the jobs that the audit log names


@pytest.mark.slow
def test_empty_stand_ins_stay_for_the_applications_objects(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(
        """create view public.files as select * from mdm.ddm_attachment;
           create view public.bindings as select * from mdm.aa_principal_tenant;
           create table public.mail (state mdm.email_status, import_id uuid references mdm.aa_import);
           create trigger quiet before update on mdm.aa_outbox_event
             for each row execute function suppress_redundant_updates_trigger()"""
    )
    schema.uninstall(fresh_dsn)
    needed = {"aa_tenant", "aa_principal", "ddm_entity", "ddm_entity_type"}
    assert tables(conn) == {"ddm_attachment", "aa_principal_tenant", "aa_import", "aa_outbox_event", *needed}
    bind_to_tenant(conn, "anybody", make_tenant(conn))


@pytest.mark.slow
def test_without_roles_hidden_rows_and_the_owners_enum_stay(owner_dsn, connect):
    conn = connect(dsn=owner_dsn)
    conn.execute("create schema mdm; create type mdm.audit_action as enum ('login')")
    schema.migrate(owner_dsn, no_roles=True)
    make_tenant(conn)
    conn.execute("alter table mdm.aa_tenant enable row level security, force row level security")
    schema.uninstall(owner_dsn)
    assert tables(conn) == {"aa_tenant", "aa_principal"}
    assert value(conn, "select to_regtype('mdm.audit_action')")


@pytest.mark.slow
def test_waits_for_a_stand_ins_uncommitted_row_and_keeps_it(fresh_dsn, connect):
    writer, observer = connect(dsn=fresh_dsn), connect(dsn=fresh_dsn)
    with writer.transaction():
        writer.execute("insert into mdm.aa_email_suppression (address) values ('ada@example.com')")
        removal = background(schema.uninstall, fresh_dsn)
        eventually(lambda: value(observer, "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"))
    result(removal)
    assert tables(observer) == {"aa_email_suppression", "aa_tenant", "aa_principal"}


@pytest.mark.slow
@pytest.mark.parametrize("table", ["orders", "aa_tenant", "aa_import"])
def test_without_roles_the_owners_other_objects_stay(owner_dsn, connect, table):
    conn = connect(dsn=owner_dsn)
    conn.execute(f"create schema mdm; create table mdm.{table} (id uuid primary key, name text, metadata jsonb)")
    conn.execute("create function mdm.mine() returns int return 1")
    schema.migrate(owner_dsn, no_roles=True)
    schema.uninstall(owner_dsn)
    assert exists(conn, f"mdm.{table}")
    assert exists(conn, "mdm.aa_principal") == (table == "aa_tenant")
    assert value(conn, "select array_agg(proname) from pg_proc where pronamespace = 'mdm'::regnamespace") == ["mine"]


@pytest.mark.slow
def test_without_roles_the_owners_overload_survives_install_and_uninstall(owner_dsn, connect):
    conn = connect(dsn=owner_dsn)
    conn.execute("create schema mdm; create function mdm.get_job(p_order uuid) returns int return 1")
    schema.migrate(owner_dsn, no_roles=True)
    with pytest.raises(JobrunnerError, match="get_job has an overload"):
        schema.uninstall(owner_dsn)
    assert value(conn, "select mdm.get_job(gen_random_uuid())") == 1


@pytest.mark.slow
@pytest.mark.parametrize("provide", ["grant all on schema mdm to", "alter schema mdm owner to"])
def test_a_schema_that_an_administrator_provided_stays(empty_dsn, owner_dsn, connect, provide):
    admin = connect(dsn=empty_dsn)
    admin.execute(f"alter database {admin.info.dbname} owner to current_user")
    admin.execute(f'create schema mdm; {provide} "{connect(dsn=owner_dsn).info.user}"')
    schema.migrate(owner_dsn, no_roles=True)
    schema.uninstall(owner_dsn)
    assert value(admin, "select count(*) from pg_class where relnamespace = 'mdm'::regnamespace") == 0
