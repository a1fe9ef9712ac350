"""Data and load for a database of any release."""

import threading
from contextlib import contextmanager

import psycopg
from psycopg.types.json import Jsonb

from factories.entities import add_entities, chunk, make_stale, make_type
from factories.jobs import call, claim_one, enqueue, fail, finish, make_job, make_kind, make_tenant, rows, value
from sessions import background, result

RUNNER = ("--handlers", "releases.handlers", "--kinds", "write,plain", "--log-format", "json")
STATES = ("dlq", "done", "failed", "running", "pending")
# The installer's own records, what every runner rewrites, and a table whose rows become steps.
NOT_COMPARED = "yoyo|^aa_schema_|^aa_job_(runner|upkeep|minute|wait_event|floor_note)$|^aa_reindex_progress$"
# The tables of batches before version 0.4.0, with the state of the wait that each row becomes.
BATCH_TABLES = {"aa_job_batch": "open", "aa_job_batch_closed": "closed"}


def fill(conn):
    """Store jobs in every state and of every kind. Return a reindex that has rebuilt 20 of its 50 rows."""
    tenant = make_tenant(conn, "North")
    conn.execute("create table public.effect (job_id bigint)")
    for kind in ("write", "plain", "stored", "retried"):
        make_kind(conn, kind, base_delay="1 hour")
    for state in STATES:
        payload = {"city": "Zürich", "numbers": [1.5, 10**20, None]}
        make_job(conn, state, "stored", payload=payload, tenant_id=tenant, priority=123456, idempotency_key=state)
    enqueue(conn, "retried", context={"traceparent": "00-1-2-01"})
    fail(conn, claim_one(conn, "retried"))
    call(conn, "pause_kind", job_kind="retried", reason="maintenance")

    add_entities(conn, tenant, make_type(conn, searchable=["name"]), [{"name": f"n{n}"} for n in range(50)])
    make_stale(conn)
    call(conn, "request_reindex", tenant_id=tenant)
    reindex = claim_one(conn, "reindex")
    assert chunk(conn, reindex, 20)["rows_rebuilt"] == 20

    conn.execute("select mdm.send_email(%s, '{a@example.org}', 'Hello', 'Text')", (tenant,))
    conn.execute("insert into mdm.aa_outbox_event (event_type) values ('stored')")
    for kind in ("bulk_import", "virus_scan", "index_sync", "gin_backfill", "cleanup_jobs"):
        enqueue(conn, kind, tenant_id=tenant)
    if value(conn, "select mdm.job_schema_version()") >= 2:
        _fill_version_2(conn)
    return reindex


def _fill_version_2(conn):
    make_kind(conn, "limited", max_running=1, fair=True)
    for key in ("a", "a", "b"):
        enqueue(conn, "limited", lock_key=key)
    running = claim_one(conn, "limited", limit=3)
    call(conn, "save_step", job_id=running["id"], lease_no=running["lease_no"], name="half", value={"at": 5})
    conn.execute("select mdm.set_schedule('leap day', p_job_kind => 'stored', p_cron => '0 0 29 2 *')")
    conn.execute("""select mdm.enqueue_batch('[{"job_kind": "stored"}]', '{"job_kind": "stored"}')""")
    store_batches(conn, "stored", value(conn, "select id from mdm.aa_tenant where name = 'North'"))


def store_batches(conn, kind, tenant):
    """Store a closed and an open batch of a tenant. Return the IDs of their callbacks, which have this kind.

    Each has a done and a dead member. The open one also has a member of `kind`, which is due in a day.
    """
    make_kind(conn, "member")
    member, callback = ({"job_kind": name, "tenant_id": str(tenant)} for name in ("member", kind))
    delayed = {**callback, "available_at": value(conn, "select (now() + '1 day')::text")}
    callbacks = []
    for members in ([member, member], [member, delayed, member]):
        callbacks.append(value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb(members), Jsonb(callback)))
        finish(conn, claim_one(conn, "member"))
        fail(conn, claim_one(conn, "member"), retryable=False)
    assert value(conn, "select mdm.close_batches()") == 1
    return callbacks


def all_rows(conn):
    """Return the rows of each table. Batches of old releases are returned as the waits that they must become."""
    tables = rows(conn, "select tablename from pg_tables where schemaname = 'mdm' and tablename !~ %s", NOT_COMPARED)
    found = {
        name: [row for (row,) in conn.execute(f"select to_jsonb(t) from mdm.{name} t")]
        for name in (table["tablename"] for table in tables)
    }
    tenants = {job["id"]: job["tenant_id"] for job in found["aa_job"]}
    for table, state in BATCH_TABLES.items():
        for batch in found.pop(table, ()):
            key, members = {"job_id": batch["job_id"], "wait_no": 0}, sorted(batch["member_ids"])
            found.setdefault("aa_job_wait", []).append({**key, "state": state, "size": len(members)})
            found.setdefault("aa_job_wait_item", []).extend(
                {**key, "place": place, "child_id": member, "tenant_id": tenants[batch["job_id"]]}
                for place, member in enumerate(members, 1)
            )
    return found


def lost_rows(before, after):
    """Return the rows that are gone or have changed. New rows and new columns are fine."""
    return [
        (table, row)
        for table, old_rows in before.items()
        for row in old_rows
        if not any(_upgraded(table, row).items() <= new.items() for new in after.get(table, ()))
    ]


def _upgraded(table, row):
    """Return a row as an upgrade must leave it."""
    if table == "aa_job_kind" and row["job_kind"] == "email_send":
        added = [key for key in ("unsubscribe_url", "attachments", "headers") if key not in row["redact"]]
        return row | {"redact": [*row["redact"], *added]}
    return row


@contextmanager
def clients(dsn):
    """Enqueue and read views on long-lived connections. Any error fails the test."""
    stop = threading.Event()

    def repeat(statement, pause_seconds):
        with psycopg.connect(dsn, autocommit=True) as conn:
            while not stop.wait(pause_seconds):
                conn.execute(statement)

    running = [
        background(repeat, "select mdm.enqueue_job('write')", 0.005),
        background(repeat, "select mdm.enqueue_job('plain', p_idempotency_key => gen_random_uuid()::text)", 0.005),
        background(repeat, "select count(*) from mdm.v_job_health", 0.2),
    ]
    try:
        yield
    finally:
        stop.set()
    for client in running:
        result(client)
