"""mdm.adopt_jobs moves what a platform's former queue knew."""

from datetime import UTC, datetime, timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.attachments import attach
from factories.former_queue import MAIL, add_old_job, adopt, old_jobs, our_jobs
from factories.jobs import audit, claim, enqueue, make_kind, refused, rows, statuses, value, violations

KEPT = ("status", "payload", "priority", "attempts", "max_attempts", "available_at", "idempotency_key", "last_error")
KEPT += ("tenant_id", "created_at", "completed_at")


def days_ago(days):
    return datetime.now(UTC) - timedelta(days=days)


def send(conn, tenant, key):
    return value(conn, "select mdm.enqueue_email(%s, %s, %s)", tenant, Jsonb(MAIL), Jsonb({"idempotency_key": key}))


def test_waiting_dead_and_stopped_jobs_keep_their_attempts_errors_and_times(conn, tenant):
    add_old_job(conn, tenant, attempts=4, last_error="451 later", available_at=days_ago(-2), created_at=days_ago(9))
    add_old_job(conn, tenant, "dlq", {"to": 7}, attempts=10, last_error="550", completed_at=days_ago(400))
    add_old_job(conn, tenant, "failed", idempotency_key="k", priority=7, completed_at=days_ago(1))
    before = old_jobs(conn)
    assert adopt(conn) == {"moved": 3}
    moved = our_jobs(conn)
    assert [[job[name] for name in KEPT] for job in moved] == [[job[name] for name in KEPT] for job in before]
    assert [audit(conn, job["id"])[0]["payload"]["adopted_from"] for job in moved] == [str(j["id"]) for j in before]
    closed = [(job["status"], job["last_error"]) for job in old_jobs(conn)]
    assert closed == [("done", f"moved to mdm jobs as job {job['id']}") for job in moved]
    assert value(conn, "select last_error from mdm.v_job_dlq") == "550"
    assert violations(conn) == {}
    assert adopt(conn) == {}
    assert our_jobs(conn) == moved


def test_key_of_a_sent_mail_holds_for_as_long_as_ours_would(conn, tenant):
    add_old_job(conn, tenant, "done", idempotency_key="recent", completed_at=days_ago(29))
    add_old_job(conn, tenant, "done", idempotency_key="old", completed_at=days_ago(31))
    add_old_job(conn, tenant, "done", completed_at=days_ago(1))
    add_old_job(conn, tenant, "done", job_kind="export", idempotency_key="of no kind", completed_at=days_ago(1))
    before = old_jobs(conn)
    assert adopt(conn) == {"keys": 1}
    assert adopt(conn) == {}
    assert old_jobs(conn) == before
    assert violations(conn) == {}
    for key in "recent", "old":
        send(conn, tenant, key)
    assert [job["idempotency_key"] for job in claim(conn, "email_send", limit=9)] == ["old"]


def test_every_waiting_job_of_a_reused_key_runs(conn, tenant):
    conn.execute("drop index old_key")
    add_old_job(conn, tenant, "running", idempotency_key="k", attempts=10)
    for status in "pending", "done", "dlq":
        add_old_job(conn, tenant, status, idempotency_key="k")
    assert adopt(conn) == {"moved": 3, "keys": 1}
    assert violations(conn) == {}
    last_attempt, waiting = claim(conn, "email_send", limit=9)
    assert (last_attempt["attempts"], last_attempt["max_attempts"]) == (11, 11)
    assert send(conn, tenant, "k") == waiting["id"]


def test_job_that_the_new_code_has_enqueued_stands_for_a_waiting_one_with_its_key(conn, tenant):
    for status in "pending", "dlq", "done":
        add_old_job(conn, tenant, status, idempotency_key=status)
        send(conn, tenant, status)
    assert adopt(conn) == {"replaced": 1, "moved": 1}
    assert statuses(conn) == {"pending": 3, "dlq": 1}
    assert len(claim(conn, "email_send", limit=9)) == 3


def test_derived_work_is_enqueued_anew_and_its_ended_jobs_stay(conn, tenant):
    attachment = attach(conn, tenant, "a.txt", 3)
    conn.execute("delete from mdm.aa_job")
    for kind in "virus_scan", "index_sync", "reindex", "reindex":
        add_old_job(conn, tenant, job_kind=kind, payload=[])
    add_old_job(conn, tenant, "dlq", job_kind="bulk_import")
    add_old_job(conn, tenant, "cancelled", completed_at=days_ago(1))
    assert adopt(conn) == {"replaced": 4, "left": 2}
    jobs = conn.execute("select job_kind, tenant_id, payload from mdm.aa_job order by id").fetchall()
    assert jobs == [("reindex", tenant, {}), ("virus_scan", tenant, {"attachment_id": str(attachment)})]
    assert [job["status"] for job in old_jobs(conn)] == [*["done"] * 4, "dlq", "cancelled"]


def test_payloads_are_converted_and_own_kinds_move_without_created_at(conn, tenant):
    make_kind(conn, "export")
    add_old_job(conn, tenant, payload=MAIL | {"to": "ada@example.org", "html": None}, available_at=days_ago(2))
    add_old_job(conn, tenant, job_kind="export", payload={"to": None}, available_at=days_ago(1))
    conn.execute("alter table old_job drop created_at")
    convert = """case job_kind when 'email_send' then jsonb_set(payload, '{to}', jsonb_build_array(payload -> 'to'))
        else payload end  -- 100% ours"""
    assert adopt(conn, convert) == {"moved": 2}
    assert [job["payload"] for job in our_jobs(conn)] == [MAIL, {"to": None}]
    assert [job for job in our_jobs(conn) if job["created_at"] != job["available_at"]] == []


@pytest.mark.parametrize(
    ("job", "cause"),
    [
        ({"payload": {"subject": "To nobody"}}, "recipients"),
        ({"job_kind": "bulk_import"}, "this import is not finished"),
        ({"job_kind": "export"}, "its kind export is not registered"),
        ({"status": "retrying"}, "its status retrying is unknown"),
        ({"status": "dlq", "payload": []}, "payload is a JSON array"),
        ({"idempotency_key": "k" * 256}, "idempotency key of 256 bytes"),
        ({"available_at": "infinity"}, "out of range"),
        ({"tenant_id": "00000000-0000-0000-0000-000000000007"}, "unknown tenant"),
    ],
)
def test_job_that_cannot_move_is_named_and_nothing_changes(conn, tenant, job, cause):
    add_old_job(conn, tenant)
    job_id = add_old_job(conn, **{"tenant_id": tenant, **job})
    with refused("MJ005", match=cause) as raised:
        adopt(conn)
    assert str(raised.value).startswith(f"job {job_id} of old_job: ")
    assert rows(conn, "select from old_job where status = 'done' union all select from mdm.aa_job") == []


def test_wrong_arguments_are_refused(conn, tenant):
    add_old_job(conn, tenant)
    enqueue(conn)
    with refused("MJ005", match="former queue"):
        conn.execute("select mdm.adopt_jobs('mdm.aa_job')")
    with refused("MJ005", match='column "arguments" does not exist'):
        adopt(conn, "arguments")
    with refused("MJ005", match="payload is a JSON null"):
        adopt(conn, "payload -> 'absent'")


@pytest.mark.parametrize("function", ["adopt_jobs", "hand_back_jobs"])
def test_hidden_jobs_are_not_left_behind(conn, tenant, function):
    add_old_job(conn, tenant)
    statement = f"select mdm.{function}('old_job')"
    with conn.transaction(force_rollback=True):
        conn.execute("""
            create role handover_installer in role mdm_owner, mdm_platform;
            grant usage on schema public to handover_installer;
            alter table old_job owner to handover_installer, enable row level security, force row level security;
            set local session authorization handover_installer""")
        with refused("MJ007", match="hides rows of public.old_job"), conn.transaction():
            conn.execute(statement)
        conn.execute("create policy mdm_jobs on old_job to mdm_owner using (true)")
        assert value(conn, statement)["moved"] == (function == "adopt_jobs")
        conn.execute(f"""
            with p as (insert into mdm.aa_principal (name, role_name) values ('i', session_user) returning id)
            insert into mdm.aa_principal_tenant select id, '{tenant}' from p""")
        with refused("MJ007", match="only the jobs of some tenants"):
            conn.execute(statement)
