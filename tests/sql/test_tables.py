"""The tables: columns, checks that make impossible rows impossible, indexes, storage."""

from itertools import pairwise
from typing import LiteralString

import psycopg
import pytest

from factories.jobs import Connection, make_job, refused, rows, value

COLUMNS = {
    "aa_job": """
        id bigint not null, tenant_id uuid, job_kind text not null, status mdm.job_status not null,
        priority integer not null, available_at timestamp with time zone not null,
        payload jsonb not null, context jsonb, attempts integer not null, max_attempts integer not null,
        idempotency_key text, key_no integer not null, lease_no bigint, claimed_by text,
        claimed_at timestamp with time zone, heartbeat_at timestamp with time zone, claimed_together integer,
        run_alone boolean not null, releases integer not null, recoveries integer not null, last_error text,
        created_at timestamp with time zone not null, completed_at timestamp with time zone, lock_key text,
        limited_by text, due_at timestamp with time zone, turn_of uuid""",
    "aa_job_kind": """
        job_kind text not null, description text not null, base_delay interval not null, max_delay interval not null,
        jitter double precision not null, max_attempts integer not null, priority integer not null,
        stale_ttl interval not null, handler_timeout interval, retention_done interval, retention_dlq interval,
        retention_failed interval, audit_level text not null, tenant_required boolean not null, redact text[] not null,
        paused_until timestamp with time zone, paused_reason text, enabled boolean not null, step_function text,
        cleanup_function text, max_running integer, max_running_per_tenant integer, tenant_max_running jsonb not null,
        limits_set_at timestamp with time zone, limited boolean not null, fair boolean not null, max_rate text,
        max_rate_per_tenant text, strict_order boolean not null, warn_after interval, queue text,
        bulk_size integer, expires_after interval, on_death text, react_to_cancel boolean not null,
        shared_limit text, burst integer, burst_per_tenant integer, has_cool_downs boolean not null,
        max_running_per_lock_key integer not null, key_limit_lowered_at timestamp with time zone,
        max_rate_per_lock_key text, burst_per_lock_key integer, idempotent boolean not null, work_function text,
        shown_in_keys text[]""",
    "aa_job_runner": """
        runner_id text not null, kinds text[] not null, tenant_ids uuid[], hungry boolean not null,
        seen_at timestamp with time zone not null, expires_at timestamp with time zone not null, free integer,
        stuck integer, busy_since timestamp with time zone""",
    "aa_audit_log": """
        id bigint not null, occurred_at timestamp with time zone not null, action mdm.audit_action not null,
        actor_principal_id uuid, session_role name not null, tenant_id uuid, object_type text not null, object_id text,
        payload jsonb not null""",
}


@pytest.mark.parametrize("table", COLUMNS)
def test_table_has_the_columns_of_the_model(conn: Connection, table: str) -> None:
    query = """
        select concat_ws(' ', a.attname, format_type(a.atttypid, null), case when a.attnotnull then 'not null' end)
        from pg_attribute a
        where a.attrelid = ('mdm.' || %s)::regclass and a.attnum > 0 and not a.attisdropped
        order by a.attnum
    """
    found = [row[0] for row in conn.execute(query, (table,))]
    assert found == [" ".join(column.split()) for column in COLUMNS[table].split(",")]


@pytest.mark.parametrize(
    ("enum", "words"),
    [
        ("job_status", ["pending", "running", "done", "failed", "dlq"]),
        (
            "audit_action",
            [
                "job_enqueued",
                "job_done",
                "job_dlq",
                "job_replay",
                "job_discard",
                "job_stop",
                "job_kind_changed",
                "job_schedule_changed",
                "email_sent",
                "attachment_scanned",
                "email_suppressed",
            ],
        ),
    ],
)
def test_enum_has_the_specified_values(conn: Connection, enum: str, words: list[str]) -> None:
    assert value(conn, f"select enum_range(null::mdm.{enum})::text[]") == words


IMPOSSIBLE = [
    ("running", "lease_no = null", "running"),
    ("running", "claimed_by = null", "running"),
    ("running", "claimed_at = null", "running"),
    ("pending", "claimed_by = 'w'", "pending"),
    ("pending", "claimed_at = now()", "pending"),
    ("pending", "heartbeat_at = now()", "pending"),
    ("pending", "status = 'running'", "running"),
    ("running", "status = 'pending'", "pending"),
    ("pending", "completed_at = now()", "completed_at"),
    ("running", "completed_at = now()", "completed_at"),
    ("done", "completed_at = null", "completed_at"),
    ("dlq", "completed_at = null", "completed_at"),
    ("failed", "completed_at = null", "completed_at"),
    ("running", "status = 'done'", "completed_at"),
    ("pending", "payload = '[]'", "payload"),
    ("pending", "payload = 'null'", "payload"),
    ("pending", "attempts = -1", "attempts"),
    ("pending", "max_attempts = 0", "max_attempts"),
    ("pending", "idempotency_key = ''", "idempotency_key"),
    ("pending", "idempotency_key = repeat('x', 256)", "idempotency_key"),
]


@pytest.mark.parametrize(("state", "change", "check"), IMPOSSIBLE)
def test_impossible_row_cannot_be_stored(conn: Connection, state: str, change: str, check: str) -> None:
    make_job(conn, state)
    with pytest.raises(psycopg.errors.CheckViolation) as raised:
        conn.execute(f"update mdm.aa_job set {change}".encode())
    assert raised.value.diag.constraint_name == f"aa_job_{check}_check"


def test_key_and_generation_are_unique_null_tenants_too(conn: Connection) -> None:
    make_job(conn, "pending", idempotency_key="k")
    copy = """
        insert into mdm.aa_job (job_kind, priority, max_attempts, idempotency_key, key_no)
        select job_kind, priority, max_attempts, idempotency_key, key_no + %s from mdm.aa_job
    """
    with pytest.raises(psycopg.errors.UniqueViolation):
        conn.execute(copy, (0,))
    conn.execute(copy, (1,))


def test_nothing_else_writes_to_the_jobs(conn: Connection) -> None:
    """No trigger but those that lower floors, and no foreign key in either direction."""
    triggers = "select distinct tgfoid::regproc::text as name from pg_trigger where tgrelid = 'mdm.aa_job'::regclass"
    assert rows(conn, triggers) == [{"name": "mdm.lower_floors"}]
    query = "select conname from pg_constraint where contype = 'f' and 'mdm.aa_job'::regclass in (conrelid, confrelid)"
    assert rows(conn, query) == []


def test_storage_leaves_room_and_is_vacuumed_early(conn: Connection) -> None:
    options = dict(
        option.split("=")
        for option in value(conn, "select reloptions from pg_class where oid = 'mdm.aa_job'::regclass")
    )
    assert float(options["autovacuum_vacuum_scale_factor"]) <= 0.01
    assert options["autovacuum_vacuum_cost_delay"] == "0"
    assert int(options["fillfactor"]) < 100
    assert value(conn, "select relpersistence from pg_class where oid = 'mdm.aa_job_runner'::regclass") == "u"


def test_the_audit_is_summarized_early_however_large_it_is(conn: Connection) -> None:
    query = "select option_value from pg_options_to_table(%s) where option_name = %s"
    table, index = (
        value(conn, "select reloptions from pg_class where oid = %s::regclass", name)
        for name in ("mdm.aa_audit_log", "mdm.ix_aa_audit_log_occurred_at")
    )
    assert float(value(conn, query, table, "autovacuum_vacuum_insert_scale_factor")) == 0
    assert int(value(conn, query, table, "autovacuum_vacuum_insert_threshold")) <= 100_000
    assert value(conn, query, index, "autosummarize") == "on"


def test_heartbeats_are_hot_updates(conn: Connection) -> None:
    """No index contains heartbeat_at: an update of it writes index entries only where it has to leave a full page."""
    claimed = make_job(conn, "running")
    query = """
        select pg_stat_get_xact_tuples_updated('mdm.aa_job'::regclass),
          pg_stat_get_xact_tuples_hot_updated('mdm.aa_job'::regclass), (ctid::text::point)[0]
        from mdm.aa_job
        where id = %s
    """
    with conn.transaction():
        seen = conn.execute(query, (claimed["id"],)).fetchall()
        for _ in range(5):
            conn.execute("select mdm.extend_jobs(%s, %s)", ([claimed["id"]], [claimed["lease_no"]]))
            seen += conn.execute(query, (claimed["id"],)).fetchall()
    for (updates, hot, page), (updates_then, hot_then, page_then) in pairwise(seen):
        assert (updates_then - updates, hot_then - hot) == (1, page_then == page)


@pytest.mark.parametrize(
    ("index", "definition"),
    [
        ("ix_aa_job_claim", "(job_kind, priority, available_at, id) WHERE (status = 'pending'::mdm.job_status)"),
        ("ix_aa_job_running", "(job_kind, claimed_at) WHERE (status = 'running'::mdm.job_status)"),
        (
            "uq_aa_job_key",
            "(tenant_id, job_kind, idempotency_key, key_no) NULLS NOT DISTINCT WHERE (idempotency_key IS NOT NULL)",
        ),
    ],
)
def test_index_is_as_the_model_says(conn: Connection, index: str, definition: str) -> None:
    assert str(value(conn, "select pg_get_indexdef(%s::regclass)", f"mdm.{index}")).endswith(definition)


def test_no_function_deletes_a_kind(conn: Connection) -> None:
    query = """
        select proname from pg_proc
        where pronamespace = 'mdm'::regnamespace and prosrc ~* 'delete\\s+from\\s+mdm\\.aa_job_kind'
    """
    assert rows(conn, query) == []


@pytest.mark.parametrize(
    "statement",
    ["delete from mdm.aa_job_kind where job_kind = 'reindex'", "update mdm.aa_job_kind set job_kind = 'x' || job_kind"],
)
def test_kind_with_jobs_cannot_be_deleted_or_renamed(conn: Connection, statement: LiteralString) -> None:
    """Its jobs would be neither claimed nor recovered nor purged."""
    conn.execute("select mdm.enqueue_job('reindex')")
    with refused("MJ007", match="can be neither deleted nor renamed"):
        conn.execute(statement)


def test_audit_log_is_append_only_except_for_tenant_erasure_and_retention(conn: Connection) -> None:
    query = """
        select proname from pg_proc
        where pronamespace = 'mdm'::regnamespace and prosrc ~* '(delete\\s+from|update|truncate)\\s+mdm\\.aa_audit_log'
    """
    assert {row["proname"] for row in rows(conn, query)} == {"_erase_tenant", "_purge_audit_log"}
    query = """
        select attname from pg_attribute
        where attrelid = 'mdm.aa_audit_log'::regclass and has_column_privilege('mdm_owner', attrelid, attnum, 'update')
    """
    assert value(conn, query) == "payload"
    query = "select has_table_privilege('mdm_owner', 'mdm.aa_audit_log', 'update, truncate')"
    assert value(conn, query) is False
