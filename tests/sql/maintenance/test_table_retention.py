"""Optional retention of the stand-in tables, and reading the audit log."""

import json

import pytest

from factories import uploads
from factories.entities import make_type
from factories.jobs import (
    actions,
    call,
    claim_one,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    make_tenant,
    refused,
    rows,
    value,
    violations,
)
from incli import run
from installed import bind_to_tenant
from jobrunner.cli.commands import doctor
from jobrunner.db.connect import Target
from jobrunner.db.session import Session


def keep(conn, table, retention="30 days"):
    conn.execute("select mdm.set_retention(%s, %s)", (table, retention))


def count(conn, table):
    return value(conn, f"select count(*) from mdm.{table}")


def clean_up(conn, steps=1, limit=500):
    """Run maintenance, which reports a failed task only as a warning."""
    warnings = []
    conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    more = [value(conn, "select mdm.cleanup_step(%s)", limit) for _ in range(steps)]
    assert warnings == []
    return more


def add_entries(conn, number, object_type="job", days=40):
    conn.execute(
        """insert into mdm.aa_audit_log (occurred_at, action, object_type, object_id)
           select now() - %s * interval '1 day', 'job_done', %s, (1e15 + random() * 1e14)::bigint
           from generate_series(1, %s) n""",
        (days, object_type, number),
    )


def test_audit_log_loses_only_old_entries_of_deleted_jobs_and_only_on_request(conn, connect):
    kind = make_kind(conn, "report")
    kept = {state: make_job(conn, state, kind)["id"] for state in ("done", "dlq", "failed", "pending")}
    conn.execute("update mdm.aa_audit_log set occurred_at = occurred_at - interval '40 days'")
    history = {job_id: actions(conn, job_id) for job_id in kept.values()}
    add_entries(conn, 3)
    add_entries(conn, 1, days=29)
    add_entries(conn, 1, "invoice")
    before, worker = count(conn, "aa_audit_log"), connect(role="mdm_worker")
    clean_up(worker)
    assert count(conn, "aa_audit_log") == before

    keep(connect(role="mdm_admin"), "aa_audit_log")
    clean_up(worker)
    assert count(conn, "aa_audit_log") == before + 1 - 3
    assert {job_id: actions(conn, job_id) for job_id in kept.values()} == history
    assert violations(conn) == {}


def test_entries_that_stay_do_not_hold_up_the_purge(conn):
    add_entries(conn, 25, "invoice")
    add_entries(conn, 25)
    keep(conn, "aa_audit_log")
    assert clean_up(conn, steps=6, limit=1) == [False, False, True, True, True, False]
    assert count(conn, "aa_audit_log") == 26


def test_bound_login_neither_sets_nor_applies_a_retention(conn, connect, tenant):
    add_entries(conn, 1)
    keep(conn, "aa_audit_log")
    bind_to_tenant(conn, "test_mdm_admin", tenant)
    admin, before = connect(role="mdm_admin"), count(conn, "aa_audit_log")
    with refused("MJ007"):
        keep(admin, "aa_audit_log", None)
    clean_up(admin)
    assert count(conn, "aa_audit_log") == before
    assert call(admin, "table_retention") == []


@pytest.mark.parametrize(("table", "retention"), [("aa_job", "1 day"), ("aa_audit_log", "90"), (None, None)])
def test_unknown_table_or_bad_retention_is_refused(conn, table, retention):
    with refused("MJ005"):
        keep(conn, table, retention)


def test_table_that_the_platform_took_over_is_left_alone(conn):
    add_entries(conn, 1)
    keep(conn, "aa_audit_log")
    with conn.transaction(force_rollback=True):
        conn.execute("alter table mdm.aa_audit_log owner to current_user")
        conn.execute("grant all on mdm.aa_audit_log to mdm_owner")
        clean_up(conn)
        assert count(conn, "aa_audit_log") == 2
        assert [row["table_name"] for row in call(conn, "table_retention")] == ["aa_email_log", "aa_import_row"]
        with refused("MJ007", match="belongs to the platform"):
            keep(conn, "aa_audit_log")


def test_email_log_keeps_recent_rows_and_those_of_existing_jobs(conn, connect):
    dead = make_job(conn, "dlq", make_kind(conn, "report"))["id"]
    for subject, job_id, days in (("replayable", dead, 40), ("old", -1, 40), ("recent", -2, 29)):
        conn.execute(
            """insert into mdm.aa_email_log (job_id, recipient, subject, status, created_at)
               values (%s, 'ada@example.org', %s, 'failed', now() - %s * interval '1 day')""",
            (job_id, subject, days),
        )
    keep(conn, "aa_email_log")
    clean_up(connect(role="mdm_worker"))
    assert value(conn, "select array_agg(subject order by id) from mdm.aa_email_log") == ["replayable", "recent"]


def test_only_old_done_imports_lose_their_rows_and_rejects_go_last(conn, connect, tenant):
    type_id, other_type_id = make_type(conn), make_type(conn, "other")
    given = [(None, {}), *((str(n), {}) for n in range(15)), (None, {})]
    imports = {}
    for name in ("old", "recent", "failed", "after the failed"):
        imports[name] = uploads.upload(conn, tenant, other_type_id if name == "recent" else type_id, given)
        claimed = claim_one(conn, "bulk_import")
        if name == "failed":
            uploads.chunk(conn, claimed, limit=5)
            fail(conn, claimed, retryable=False)
            call(conn, "settle_imports")
            continue
        while not uploads.chunk(conn, claimed)[2]:
            pass
        finish(conn, claimed)
    conn.execute("update mdm.aa_import_state set submitted_at = submitted_at - interval '960 hours'")
    conn.execute(
        "update mdm.aa_import set completed_at = completed_at - interval '960 hours' where id <> %s",
        (imports["recent"],),
    )
    worker = connect(role="mdm_worker")
    keep(conn, "aa_import_row")

    assert clean_up(worker, limit=1) == [True]
    assert len(call(conn, "import_rejects", import_id=imports["old"])) == 2
    clean_up(worker, steps=3, limit=1)
    left = {name: len(uploads.outcomes(conn, import_id)) for name, import_id in imports.items()}
    assert left == {"old": 0, "recent": 17, "failed": 17, "after the failed": 17}
    assert uploads.the_import(conn, imports["old"])["rows_rejected"] == 2


def test_many_rejects_go_in_batches_and_are_not_exported_in_part(conn, connect, tenant):
    import_id = uploads.upload(conn, tenant, make_type(conn), [(None, {})] * 25)
    uploads.run_chunks(conn, claim_one(conn, "bulk_import"))
    conn.execute("update mdm.aa_import set completed_at = completed_at - interval '960 hours'")
    worker = connect(role="mdm_worker")
    keep(conn, "aa_import_row")

    clean_up(worker, limit=1)
    assert 0 < len(uploads.outcomes(conn, import_id)) < 25
    with refused("MJ005", match="retention"):
        call(conn, "export_import_rejects", import_id=import_id)
    clean_up(worker, steps=3, limit=1)
    assert uploads.outcomes(conn, import_id) == []


def test_doctor_warns_of_a_large_table_without_retention(conn, dsn, monkeypatch):
    assert {each["check"]: each["state"] for each in json.loads(run(dsn, "doctor", "--json")[1])}["retention"] == "ok"
    monkeypatch.setattr("jobrunner.admin.queries.inspect.LARGE_TABLE_BYTES", 0)
    keep(conn, "aa_email_log")
    keep(conn, "aa_import_row")
    session = Session(Target(dsn), "doctor")
    [finding] = doctor.retention(session)
    session.close()
    assert finding.state == "warn"
    assert finding.found.startswith("growing without a limit: aa_audit_log (")


def test_monitor_reads_redacted_snapshots_of_its_own_tenant(conn, connect, tenant):
    kind, other = make_kind(conn, "report"), make_tenant(conn)
    jobs = []
    for tenant_id in (tenant, other, None):
        jobs.append(make_job(conn, "dlq", kind, payload={"to": "ada", "token": "secret"}, tenant_id=tenant_id)["id"])
        call(connect(role="mdm_admin"), "discard_job", job_id=jobs[-1])
    call(conn, "set_job_kind", job_kind=kind, settings={"redact": ["token"]})
    call(conn, "set_schedule", name="daily", cron="0 0 * * *", job_kind=kind, tenant_id=tenant)
    enqueue(conn, kind, tenant_id=other)
    conn.execute("select mdm.write_audit('email_sent', null, %s, 'invoice', '1', '{}')", (tenant,))
    monitor = connect(role="mdm_monitor")

    entries = rows(monitor, "select * from mdm.v_job_audit order by occurred_at")
    snapshots = {int(e["object_id"]): e["detail"]["payload"] for e in entries if e["action"] == "job_discard"}
    assert snapshots == {job_id: {"to": "ada", "token": "[redacted]"} for job_id in jobs}
    assert "secret" not in str(entries)
    assert {entry["object_type"] for entry in entries} == {"job", "job_kind", "job_schedule"}

    bind_to_tenant(conn, "test_mdm_monitor", tenant)
    assert rows(monitor, "select distinct tenant_id from mdm.v_job_audit") == [{"tenant_id": tenant}]
