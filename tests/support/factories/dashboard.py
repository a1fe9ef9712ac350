"""Sample data for the dashboard: a mail outage, a tenant that floods the queue, and a stuck worker."""

from datetime import timedelta
from typing import LiteralString
from uuid import UUID

from psycopg.types.json import Jsonb

from factories.jobs import (
    Connection,
    age,
    call,
    claim_one,
    cool_down,
    enqueue,
    fail,
    finish,
    make_due,
    make_kind,
    make_tenant,
    value,
)

JOB = 4711  # has failed twice, and waits
DEAD = 3_871
ENDED: LiteralString = """
    insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, attempts, status, payload, last_error,
      created_at, available_at, claimed_at, completed_at)
    select (select array_agg(t.id order by t.name) from mdm.aa_tenant t where t.name <> 'Globex')[1 + g %% 3],
      %(kind)s, 100, 5, 5, %(status)s::mdm.job_status, jsonb_build_object('to', format('user%%s@example.org', g)),
      format((%(errors)s::text[])[1 + floor(3 * (g / %(jobs)s::float) ^ 2)::int], g),
      ended - ran - waited, ended - ran - waited, ended - ran, ended
    from generate_series(0, %(jobs)s - 1) g,
      lateral (select g, case when %(status)s::mdm.job_status = 'done' then 60 * random()
        else 14 + 12 * (random() + random()) end) a (n, minutes_ago),
      lateral (select now() - interval '1 min' * minutes_ago,
        interval '400 ms' * random() * (1 + 5 * exp(-power((minutes_ago - 26) / 7, 2))),
        interval '4 s' * random() * (1 + 40 * exp(-power((minutes_ago - 15) / 12, 2)))) t (ended, ran, waited)
"""
HISTORY: LiteralString = """
    insert into mdm.aa_job_step (job_id, name, value, saved_at)
    select id, 'attempt ' || n, jsonb_build_object('attempt', 5 - n, 'error', last_error),
      completed_at - n * interval '4 min'
    from mdm.aa_job, generate_series(0, 1) n
    where status = 'dlq';

    insert into mdm.aa_job_minute
    select date_trunc('minute', now()) - g * interval '1 min', 'email_send',
      n, 0, n / 30, n, n * n / 60.0, 9, n / 5.0, 2
    from generate_series(62, 10000) g, lateral (select (110 + 70 * cos(g * pi() / 720) + 20 * random())::int) c (n);

    select mdm._record_statistics();
"""
CUSTOMERS: LiteralString = """
    insert into mdm.aa_tenant (id, name) select gen_random_uuid(), 'Customer ' || n from generate_series(1, %s) n
"""
EXPORTS: LiteralString = """
    insert into mdm.aa_job_schedule (
      tenant_id, name, job_kind, payload, cron, timezone, missed, next_at, due_at, planned_at, from_app)
    select t.id, 'daily export', 'export', '{}', '0 9 * * *', 'UTC', 'once', n.at, n.at, now(), true
    from mdm.aa_tenant t, mdm.next_time('0 9 * * *', 'UTC', now()) n (at)
"""
CAUSES = [
    "451 4.7.1 <user%s@example.org>: greylisted, try again later",
    "550 5.1.1 <user%s@example.org>: no such user here",
    "TimeoutError: mail.example.org:25 did not answer within 30 s, connection %s",
]


def fill(conn: Connection) -> None:
    """Fill an empty queue."""
    conn.execute("call mdm.cleanup_jobs()")
    conn.execute("alter table mdm.aa_job alter column id restart with 4710; select setseed(0)")
    globex, acme = make_tenant(conn, "Globex"), make_tenant(conn, "Acme")
    for name in ("Initech", "Umbrella"):
        make_tenant(conn, name)
    _fail_twice(conn, acme)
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
    conn.execute(HISTORY)
    flood = "select mdm.enqueue_job('email_send', p_tenant_id => %s) from generate_series(1, 1200)"
    conn.execute(flood, (globex,))
    waiting = [enqueue(conn, "email_send", tenant_id=acme) for _ in range(25)]
    make_due(conn, *waiting)
    conn.execute("update mdm.aa_job set available_at = available_at - interval '47 min' where id = %s", (waiting[0],))
    enqueue(conn, "virus_scan", tenant_id=acme, available_at="2100-01-01")
    call(conn, "pause_kind", job_kind="bulk_import", reason="release tonight")
    call(conn, "set_schedule", name="nightly", cron="0 2 * * *", job_kind="cleanup_jobs")
    make_kind(conn, "email_send", max_running_per_tenant=50)


def _fail_twice(conn: Connection, tenant_id: UUID) -> None:
    """Create JOB as part of a batch, with a step and two failed attempts."""
    mail = {"job_kind": "email_send", "tenant_id": str(tenant_id)}
    payload = {"to": "buyer@example.org", "subject": "Your receipt", "order": {"id": 90210, "total": 49.5}}
    members = [mail | {"payload": payload, "lock_key": "order-90210"}, mail, mail]
    conn.execute("select mdm.enqueue_batch(%s, %s)", (Jsonb(members), Jsonb(mail)))
    claimed = claim_one(conn, "email_send")
    call(conn, "save_step", job_id=JOB, lease_no=claimed["lease_no"], name="render receipt", value={})
    for _ in members[1:]:
        finish(conn, claim_one(conn, "email_send"))
    fail(conn, claimed, CAUSES[2] % 17, retry_after=timedelta(0))
    fail(conn, claim_one(conn, "email_send"), CAUSES[2] % 17, retry_after=timedelta(hours=1))


def add_customers(conn: Connection, others: int) -> UUID:
    """Create customers with a daily export. Returns Globex Inc., which has it paused, a rate and a cool-down."""
    call(conn, "set_shared_limit", name="shop_api", settings={"max_rate": "100/s"})
    make_kind(conn, "export", max_running_per_tenant=2)
    make_kind(conn, "sync", shared_limit="shop_api")
    globex = make_tenant(conn, "Globex Inc.")
    make_tenant(conn, "Globex Europe")
    conn.execute(CUSTOMERS, (others,))
    conn.execute(EXPORTS)
    call(conn, "run_schedule", name="daily export", tenant_id=globex)
    finish(conn, claim_one(conn, "export"))
    call(conn, "pause_schedule", name="daily export", tenant_id=globex)
    call(conn, "set_tenant_limit", tenant_id=globex, job_kind="shop_api", settings={"rps": 2})
    enqueue(conn, "sync", tenant_id=globex, lock_key="store")
    cool_down(conn, claim_one(conn, "sync"), delay=timedelta(hours=1), reason="429 Too Many Requests", per_tenant=True)
    return globex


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
