"""On an adopted platform, the application acts for Nord, and names Süd's objects in everything that it may use."""

import re

import psycopg
import pytest
from psycopg import errors
from psycopg.conninfo import make_conninfo

from doclogins import INSTALLER
from factories.jobs import value
from hostplatform.database import running_platform
from hostplatform.manual import ADOPTION, ROLES, Files, recipes
from runnerkit import run

# The arguments for each function that concerns one tenant's objects. Each call must go differently for Süd itself.
# :job stands for each of Süd's jobs in turn.
AIMED = {
    ":job": """get_job get_job_wait show_job explain_job job_timeline job_batch job_workflow job_wait find_entries
        cancel_job stop_job discard_job replay_job retry_job run_job_now signal_job job_waits_for show_wait_names""",
    ":job, :lease": "release_job yield_job run_sql_job_step",
    ":job, :lease, 'no'": "fail_job",
    ":tenant": "request_reindex get_app_schedules list_imports",
    ":tenant, 'closed'": "purge_tenant cancel_and_purge_tenant",
    ":tenant::text": "find_tenant",
    ":filter": "list_jobs search_jobs group_dead_jobs get_jobs replay_jobs discard_jobs stop_jobs retry_jobs",
    "'export', '{}', :tenant, 'pending', 'update'": "enqueue_job",
    "jsonb_build_array(:new_job)": "enqueue_jobs",
    "jsonb_build_array(:new_job), :new_job": "enqueue_batch",
    "'nord', '{export}', array[:tenant]": "claim_job",
    ":tenant, '{e@example.org}', 'new', 'new', p_idempotency_key => 'pending', p_on_conflict => 'update'": "send_email",
    """:tenant, '{"to": ["eve@example.org"], "subject": "new", "text": "new"}'""": "enqueue_email",
    "'ada@example.org', p_tenant_id => :tenant": "list_emails find_suppressions",
    "'', :tenant": "find_imports",
    "'awaited', '1', :tenant": "send_signal",
    """'sent', '1', :filter || '{"replace": true}'""": "put_signal",
    "'sent', :tenant": "get_signal get_signal_decimals",
    ":job, 'pending'": "show_key",
    "'awaited', :filter": "find_signal_waiters",
    "'value', 'new', '1 day', false, :tenant": "put_value",
    "'parts', 'new', 'new', 2, '1 day', :tenant": "add_value_part",
    "'{value}'": "get_values find_values delete_values drop_values",
    "'nightly', '0 4 * * *', 'export', '{}', :tenant": "set_schedule",
    """'nightly', '{"missed": "skip"}', :tenant""": "alter_schedule",
    "'nightly', :tenant": "pause_schedule resume_schedule run_schedule drop_schedule",
    "'weekly', '0 4 * * 1', :new_job": "set_app_schedule",
    "'weekly', 'drop', :tenant": "change_app_schedule",
    "'weekly', :tenant": "run_app_schedule",
    "'export', :tenant": "end_cool_down",
    "'export', 'cooling', :tenant": "end_lock_key_cool_down",
    ":tenant, '{email_send}', 1, 1": "set_default_rate_limits",
    "'neighbour'": "recover_crash",
    "'neighbour', false": "recover_runner",
    "'vault'": "import_attributes",
    ":tenant, 'vault'": "import_type",
    ":type": "import_data_types import_references searchable_keys_for_writer",
    ":tenant, :type, 'new.csv'": "create_import",
    ":upload": "configure_import preview_import check_import submit_import",
    ":import": "import_progress import_rejects import_rejected_rows export_import_rejects type_of_import",
    ":endpoint": "list_webhook_deliveries replay_deliveries enable_webhook_endpoint",
    ":endpoint, null, '2000-01-01'": "resend_deliveries",
    "'export'": "oldest_due",
    "'export', 'due', 100": "count_jobs",
    "'dlq'": "find_jobs",
    "null::uuid[]": "narrow_tenants",
    "": "import_targets list_webhook_endpoints list_webhook_holds shown_endpoints job_tenants tenant_limits "
    "visible_tenants",
}
# The others need not tell Süd anything either: they serve the whole queue, or jobs of a sort that Süd has not.
GENERAL = {
    "": """active_tenant_setting check_job_invariants close_batches expire_jobs first_job_at
        give_up_deliveries is_bound_login isolation_problems job_backlog job_forecast job_incidents job_metrics
        job_overview job_rates job_runners job_schema_revision job_schema_version job_stats job_warnings purge_jobs
        recover_stale_jobs require_isolation require_visible_rows resolve_waits restore_seed_rows run_schedules
        schedule_cleanup unschedule_cleanup sql_job_kinds table_retention vanished_runners wake_outbox watch_invariants
        cleanup_step cleanup_jobs run_sql_jobs oldest_transaction _check_cron _cron_entries""",
    ":job": "get_django_task get_successor get_result_error is_job_uncommitted is_result_pending",
    "array[:job]": "explain_replay settle_emails settle_imports settle_scans settle_index_status",
    ":job, null": "lock_unchanged_job",
    ":job, :lease, to_jsonb(pg_current_xact_id())": "try_finish_job",  # without a transaction ID it does nothing
    "'stop', array[:job]": "count_affected_children explain_action",
    ":job, 'review'": "explain_correction",
    "'1'": "find_holders",
    "now() - interval '1 hour'": "job_minutes",
    "'export'": "count_runners most_released_job pause_kind resume_kind register_job_kind drop_shared_limit",
    "'export', now() + interval '1 day'": "extend_pause",
    "'export', '{}'": "set_job_kind declare_job_kind set_shared_limit declare_shared_limit describe_application",
    "'export', 'queue', 1": "describe_handler",
    "'{export}'": "job_kind_settings rate_limits locate_celery_tasks find_jobs_left",
    """:tenant, 'export', '{"max_running": 0}'""": "set_tenant_limit",
    ":tenant, 'new'": "create_tenant",
    "'aa_audit_log', '1 day'": "set_retention",
    """:filter || '{"kinds": [{"kind": "export"}], "payload": {}}'""": "enqueue_celery_task",
    "'claimed', '{}'": "inspect_celery",
    # These read no table.
    "'0 3 * * *'": "next_time preview_schedule",
    "'text'": "visible_url folded_query _fold_text _folded_text_vector _spellings_of_word _strip_html",
    "null, '{}'": "folded_vector _search_vector _default_search_vector",
    "'{}'": "_truncated_search_vector",
    "'{}', '{}', 0": "_redact",
}
CALLABLE = """
    select proname::text, prokind = 'p' from pg_proc
    where pronamespace = 'mdm'::regnamespace and proowner::regrole::text ~ '^mdm_'
      and has_function_privilege(oid, 'execute') and prorettype not in ('trigger'::regtype, 'event_trigger'::regtype)"""
READABLE = """
    select oid::regclass::text from pg_class
    where relnamespace = 'mdm'::regnamespace and relowner::regrole::text ~ '^mdm_' and relkind in ('r', 'v')
      and has_table_privilege(oid, 'select')"""
SECRETS = f"classified|{b'classified'.hex()}|Y2xhc3NpZmllZ|Süd"  # also as bytea, and in base64
NOTHING = (None, False, 0, "", [], {})


@pytest.fixture(scope="module")
def platform(tmp_path_factory):
    """The platform has types for each tenant, uploads to our stand-ins, and lets its application replay jobs."""
    with running_platform(tmp_path_factory.mktemp("platform")) as platform:
        platform.follow(ROLES)
        platform.execute(
            platform.dsn("platform"),
            "drop table mdm.aa_import_row, mdm.aa_import",
            "drop type mdm.import_status, mdm.import_row_status",
            "alter table mdm.ddm_entity_type add tenant_id uuid",
        )
        Files([*ADOPTION, *recipes("An audit log with another name")]).rehearse(platform)
        platform.add_operators()
        platform.execute(
            platform.dsn(INSTALLER),
            "grant mdm_admin to platform_app",
            "grant select, update, delete on mdm.aa_outbox_event, mdm.aa_webhook_delivery to platform_app",
        )
        platform.load("neighbour.sql", login=INSTALLER)
        platform.drain("bulk_import", "email_send")
        yield platform


class Neighbour:
    """Süd's objects."""

    def __init__(self, platform):
        self.conn = platform.conn
        self.id = value(self.conn, "select md5('Süd')::uuid")
        objects = {
            name: value(self.conn, "select md5(%s)::uuid", f"Süd's {name}")
            for name in ("type", "upload", "import", "endpoint")
        }
        self.names = {name: f"'{each}'::uuid" for name, each in (objects | {"tenant": self.id}).items()}
        self.names["filter"] = f"""'{{"tenant_id": "{self.id}"}}'::jsonb"""
        self.names["new_job"] = f"""'{{"tenant_id": "{self.id}", "job_kind": "export"}}'::jsonb"""
        self.jobs = self.conn.execute("select id, lease_no from mdm.aa_job where tenant_id = %s", [self.id]).fetchall()
        tables = platform.column(
            "select oid::regclass::text from pg_class where relnamespace = 'mdm'::regnamespace and relkind = 'r'"
        )
        self.all_rows = " union all ".join(f"select '{table}' || t::text from {table} t" for table in tables)
        self.pattern = "|".join(map(str, ["classified", self.id, *objects.values()]))

    def rows(self):
        return set(self.conn.execute(f"select * from ({self.all_rows}) r (text) where r.text ~ '{self.pattern}'"))

    def statements(self, name, arguments, *, is_procedure=False):
        found = set()
        for job_id, lease_no in self.jobs:
            names = self.names | {"job": f"{job_id}::bigint", "lease": str(lease_no or 0)}
            filled = re.sub(r"(?<![:\w]):([a-z_]+)", lambda match, names=names: names[match[1]], arguments)
            found.add(f"{'call' if is_procedure else 'select * from'} mdm.{name}({filled})")
        return sorted(found)


def by_function(calls):
    return {name: arguments for arguments, names in calls.items() for name in names.split()}


def outcome(session, statement):
    """Return the rows, or the whole error. It is a fault of the test if the statement fits no function."""
    try:
        cursor = session.execute(statement.encode())
    except errors.UndefinedFunction, errors.AmbiguousFunction, errors.SyntaxError:
        raise
    except psycopg.Error as error:
        return str(error)
    return cursor.fetchall() if cursor.description else []


def session_for(platform, tenant):
    return make_conninfo(platform.dsn("platform_app"), options=f"-c app.tenant_id={tenant}")


def test_every_function_of_the_application_is_covered(platform):
    with psycopg.connect(platform.app_dsn()) as app:
        assert {name for name, _ in app.execute(CALLABLE)} == {*by_function(AIMED), *by_function(GENERAL)}


def test_aimed_calls_reach_the_objects_of_their_own_tenant(platform):
    """Otherwise a wrong argument could pass for isolation."""
    neighbour = Neighbour(platform)

    def outcomes(session, statements):
        for statement in statements:
            with session.transaction(force_rollback=True):
                yield outcome(session, statement)

    with psycopg.connect(platform.app_dsn()) as nord, psycopg.connect(session_for(platform, neighbour.id)) as own:
        calls = {name: neighbour.statements(name, arguments) for name, arguments in by_function(AIMED).items()}
        assert [name for name, each in calls.items() if [*outcomes(nord, each)] == [*outcomes(own, each)]] == []


@pytest.mark.parametrize("has_tenant", [True, False], ids=["acting for Nord", "without a tenant"])
def test_application_sees_and_changes_nothing_of_another_tenant(platform, has_tenant):
    neighbour = Neighbour(platform)
    before = neighbour.rows()
    faults = []
    with psycopg.connect(platform.app_dsn() if has_tenant else platform.dsn("platform_app"), autocommit=True) as app:
        calls = by_function(AIMED) | by_function(GENERAL)
        statements = [
            statement
            for name, is_procedure in app.execute(CALLABLE)
            for statement in neighbour.statements(name, calls[name], is_procedure=is_procedure)
        ]
        statements += [f"select * from {name}" for (name,) in app.execute(READABLE)]
        statements += [
            "update mdm.aa_import set file_name = 'new'",
            "update mdm.aa_import_row set entity_key = 'new'",
            "update mdm.aa_webhook_delivery set attempts = 7",
            "delete from mdm.aa_outbox_event",
            f"insert into mdm.aa_import_row (import_id, row_no) values ({neighbour.names['upload']}, 2)",
        ]
        for statement in statements:
            result = outcome(app, statement)
            is_echo = isinstance(result, str) and str(neighbour.id) in statement
            if re.search(SECRETS if is_echo else f"{SECRETS}|{neighbour.id}", str(result)):
                faults.append((statement, "shows", result))
            names_a_job = re.search(r"[(\[]\d+::bigint", statement) and not isinstance(result, str)
            nothing = ("rejected",) if "try_finish_job" in statement else NOTHING  # its answer instead of an error
            if names_a_job and any(cell not in nothing for row in result for cell in row):
                faults.append((statement, "knows the job", result))
            if (after := neighbour.rows()) != before:
                faults.append((statement, "changes", after ^ before))
                before = after
    assert faults == []


def test_commands_keep_to_the_sessions_tenant(platform):
    neighbour = Neighbour(platform)
    before = neighbour.rows()
    file = platform.folder / "cities.csv"
    file.write_text("code,name\nham,Hamburg\n")
    upload = ("import", str(file), "--key", "code")
    import_id = neighbour.names["import"].split("'")[1]
    for arguments, message in (
        ((*upload, "--tenant", str(neighbour.id), "--type", "city"), "no tenant"),
        ((*upload, "--tenant", str(neighbour.id), "--type", "city", "--dry-run"), "no tenant"),
        ((*upload, "--tenant", "Nord", "--type", "classifed"), "city"),
        ((*upload, "--tenant", str(neighbour.id), "--type", "classifed"), "no tenant but the one that it acts for"),
        (("imports", "show", import_id), "does not exist"),
        (("imports", "rejects", import_id, str(platform.folder / "rejects.csv")), "does not exist"),
    ):
        code, out, log = run(platform.app_dsn(), *arguments)
        assert code != 0
        assert message in log
        assert not re.search(SECRETS, out + log)
    assert neighbour.rows() == before
    assert run(platform.app_dsn(), *upload, "--tenant", "Nord", "--type", "city")[0] == 0
    platform.drain("bulk_import")
    assert platform.column("select attributes from mdm.ddm_entity where entity_key = 'ham'") == [{"name": "Hamburg"}]


def test_rejects_that_a_policy_hides_are_not_said_to_be_deleted(platform):
    import_id = value(platform.conn, "select md5('Süd''s import')::uuid")
    dsn = session_for(platform, value(platform.conn, "select md5('Süd')::uuid"))
    arguments = ("imports", "rejects", str(import_id), str(platform.folder / "rejects.csv"))
    assert run(dsn, *arguments)[0] == 0
    platform.conn.execute("create policy hidden on mdm.aa_import as restrictive to platform_app using (false)")
    code, _, log = run(dsn, *arguments)
    platform.conn.execute("drop policy hidden on mdm.aa_import")
    assert code != 0
    assert f"row-level security hides import {import_id}" in log


def test_takeover_is_in_the_platforms_audit_log(platform):
    with platform.copy("moved") as moved:
        moved.execute(moved.dsn(INSTALLER), "select mdm.take_over_jobs()")
        assert moved.column("select object_id from mdm.aa_audit_log where object_type = 'database'") == ["moved"]


def test_installer_clears_a_copy_for_all_tenants(platform):
    enabled = "select distinct enabled from mdm.aa_webhook_endpoint"
    assert True in platform.column(enabled)
    with platform.copy("staging") as staging:
        staging.execute(staging.dsn(INSTALLER), "select mdm.clear_jobs()")
        assert staging.column(enabled) == [False]
        assert staging.column("select distinct paused from mdm.aa_job_schedule") == [True]
        assert staging.column("select id from mdm.aa_job") == []
