"""A night at the desk: thousands of dead mails of three causes, a tenant that floods the queue, a stuck worker."""

from __future__ import annotations

from datetime import timedelta
from typing import LiteralString
from uuid import UUID

from psycopg.types.json import Jsonb

from jobs import Connection, age, call, claim_one, enqueue, fail, make_due, make_kind, make_tenant, value

JOB = 4711  # has failed once, and waits
DEAD = 3_871
ENDED: LiteralString = """
    insert into mdm.aa_job
      (tenant_id, job_kind, priority, max_attempts, attempts, status, payload, last_error, completed_at)
    select (select array_agg(t.id order by t.name) from mdm.aa_tenant t where t.name <> 'Globex')[1 + g %% 3],
      %(kind)s, 100, 5, 5, %(status)s::mdm.job_status, jsonb_build_object('to', format('user%%s@example.org', g)),
      format((%(errors)s::text[])[1 + floor(3 * (g / %(jobs)s::float) ^ 2)::int], g),
      clock_timestamp() - interval '58 min' * power((g * 7919 %% %(jobs)s) / %(jobs)s::float, 0.8)
    from generate_series(0, %(jobs)s - 1) g
"""
CAUSES = [
    "451 4.7.1 <user%s@example.org>: greylisted, try again later",
    "550 5.1.1 <user%s@example.org>: no such user here",
    "TimeoutError: mail.example.org:25 did not answer within 30 s, connection %s",
]


def fill(conn: Connection) -> None:
    """Fill an empty queue."""
    conn.execute("call mdm.cleanup_jobs()")
    conn.execute("alter table mdm.aa_job alter column id restart with 4711")
    globex, acme = make_tenant(conn, "Globex"), make_tenant(conn, "Acme")
    for name in ("Initech", "Umbrella"):
        make_tenant(conn, name)
    enqueue(conn, "email_send", {"to": "anna@example.org", "subject": "Welcome"}, tenant_id=acme)
    fail(conn, claim_one(conn, "email_send"), CAUSES[0] % 4711, retry_after=timedelta(hours=1))
    for runner_id, free, busy in (("app-1/4211/a", 0, ("email_send", "email_send")), ("app-2/977/b", 3, ("reindex",))):
        call(conn, "announce_runner", runner_id=runner_id, kinds=["email_send", "reindex"], free=free, stuck=free // 3)
        for kind in busy:
            job_id = enqueue(conn, kind, tenant_id=acme)
            claim_one(conn, kind, worker_id=runner_id)
            age(conn, job_id, by=timedelta(minutes=4 * free))
    for kind, status, jobs, errors in (
        ("email_send", "dlq", DEAD, CAUSES),
        ("outbox_dispatch", "dlq", 129, ["HTTP 503: upstream request %s failed"] * 3),
        ("email_send", "done", 9_000, [None] * 3),
        ("reindex", "done", 700, [None] * 3),
    ):
        conn.execute(ENDED, {"kind": kind, "status": status, "jobs": jobs, "errors": errors})
    flood = "select mdm.enqueue_job('email_send', p_tenant_id => %s) from generate_series(1, 1200)"
    conn.execute(flood, (globex,))
    waiting = [enqueue(conn, "email_send", tenant_id=acme) for _ in range(25)]
    make_due(conn, *waiting)
    conn.execute("update mdm.aa_job set available_at = available_at - interval '47 min' where id = %s", (waiting[0],))
    enqueue(conn, "virus_scan", tenant_id=acme, available_at="2100-01-01")
    call(conn, "pause_kind", job_kind="bulk_import", reason="release tonight")
    call(conn, "set_schedule", name="nightly", cron="0 2 * * *", job_kind="cleanup_jobs")
    make_kind(conn, "email_send", max_running_per_tenant=50)


def bind(conn: Connection, login: str, tenant_id: UUID) -> None:
    """Restrict a login to one tenant."""
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', %s) returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (login, tenant_id),
    )


def enqueue_batch(conn: Connection, size: int) -> int:
    """Enqueue a batch and return the ID of its callback, which its jobs' IDs follow."""
    job = {"job_kind": "reindex"}
    return int(value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb([job] * size), Jsonb(job)))
