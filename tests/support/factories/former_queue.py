"""The job table of a platform's former queue."""

from psycopg import sql
from psycopg.types.json import Jsonb

from factories.jobs import rows, value

MAIL = {"to": ["ada@example.org"], "subject": "Hello", "text": "Hello"}
FORMER_QUEUE = """
    create type old_kind as enum ('email_send', 'bulk_import', 'reindex', 'virus_scan', 'index_sync', 'export');
    create table old_job (
      id uuid primary key default gen_random_uuid(),
      tenant_id uuid not null,
      job_kind old_kind not null default 'email_send',
      status text not null default 'pending',
      payload jsonb not null default '{}',
      priority int not null default 100,
      attempts int not null default 0,
      max_attempts int not null default 10,
      available_at timestamptz not null default now(),
      idempotency_key text,
      last_error text,
      created_at timestamptz not null default clock_timestamp(),
      completed_at timestamptz);
    create unique index old_key on old_job (tenant_id, job_kind, idempotency_key)"""


def add_old_job(conn, tenant_id, status="pending", payload=MAIL, **columns):
    columns |= {"tenant_id": tenant_id, "status": status, "payload": Jsonb(payload)}
    names = sql.SQL(", ").join(map(sql.Identifier, columns))
    insert = sql.SQL("insert into old_job ({}) values ({}) returning id")
    return value(conn, insert.format(names, sql.SQL(", ").join(columns.values())))


def old_jobs(conn, condition="true"):
    return rows(conn, f"select * from old_job where {condition} order by created_at, id")


def our_jobs(conn):
    return rows(conn, "select * from mdm.aa_job order by id")


def adopt(conn, payload="payload"):
    """Return the counts that are not zero, as `hand_back` does."""
    return _counts(value(conn, "select mdm.adopt_jobs('old_job', %s)", payload))


def hand_back(conn, payload="payload"):
    return _counts(value(conn, "select mdm.hand_back_jobs('old_job', %s)", payload))


def _counts(result):
    return {name: count for name, count in result.items() if count}
