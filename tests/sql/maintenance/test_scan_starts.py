"""Under an old snapshot, maintenance goes on where it left off, and finds the rest with its next whole scan."""

from dataclasses import dataclass

import pytest

from factories.floors import backdate_whole_scan, report_old_snapshot
from factories.jobs import call, enqueue, make_job, value


@dataclass
class Work:
    """Rows that a call has to deal with once their time has come."""

    scan: str
    whole_every: str
    call: str
    count: str
    make: object  # adds a row whose time came so long ago


def done_job(conn, ago):
    conn.execute(
        "update mdm.aa_job j set (created_at, claimed_at, completed_at) = (select t, t, t from mdm.aa_job_kind k,"
        " lateral (select now() - k.retention_done - %s::interval) e (t) where k.job_kind = j.job_kind) where id = %s",
        [ago, make_job(conn, "done")["id"]],
    )


def expiring_job(conn, ago):
    job_id = enqueue(conn, available_at=value(conn, "select now() - %s::interval - interval '1 hour'", ago))
    conn.execute("select mdm._set_expiries(array[%s::bigint], array[interval '1 hour'])", [job_id])
    return job_id


def late_commit_of_expiring_job(conn, ago):
    job_id = expiring_job(conn, ago)
    conn.execute("update mdm.aa_job_expiry set check_at = now() - %s::interval where job_id = %s", [ago, job_id])


def insert(statement):
    return lambda conn, ago: conn.execute(statement.format("gen_random_uuid()", "now() - %s::interval"), [ago])


RETENTION = ("retention", "1 hour", "select mdm.cleanup_step(1)")
WORK = {
    "jobs": Work(*RETENTION, "select count(*) from mdm.aa_job", done_job),
    "values": Work(
        *RETENTION,
        "select count(*) from mdm.aa_job_value",
        insert("insert into mdm.aa_job_value (name, expires_at) values ({}, {})"),
    ),
    "signals": Work(
        *RETENTION,
        "select count(*) from mdm.aa_job_signal",
        insert("insert into mdm.aa_job_signal (key, value, expires_at) values ({}, '1', {})"),
    ),
    "expiry": Work(
        *("expiry", "10 minutes", "select mdm.expire_jobs(1)"),
        "select count(*) from mdm.aa_job where status = 'pending'",
        late_commit_of_expiring_job,
    ),
    "runners": Work(
        *("runner", "10 minutes", "select mdm.announce_runner('live', '{reindex}')"),
        "select count(*) from mdm.aa_job_runner where runner_id <> 'live'",
        insert("insert into mdm.aa_job_runner (runner_id, kinds, expires_at) values ({}, '{{reindex}}', {})"),
    ),
}


@pytest.fixture(params=WORK)
def work(conn, request):
    report_old_snapshot(conn)
    return WORK[request.param]


def left_after_calls(conn, work, calls=1):
    for _ in range(calls):
        conn.execute(work.call)
    return value(conn, work.count)


def test_work_that_comes_due_is_done_on_time(conn, work):
    conn.execute(work.call)
    work.make(conn, "1 second")
    assert left_after_calls(conn, work) == 0


def test_backlog_that_takes_several_calls_is_done_whole(conn, work):
    for hours in range(1, 13):
        work.make(conn, f"{hours} hours")
    assert left_after_calls(conn, work, 12) == 0


@pytest.mark.parametrize("event", ["pause is over", "clock is set back", "snapshot ends"])
def test_work_that_turns_up_behind_the_scan_waits_for_a_whole_one(conn, work, event):
    conn.execute(work.call)
    work.make(conn, "1 hour")
    assert left_after_calls(conn, work) == 1
    if event == "snapshot ends":
        conn.execute("update mdm.aa_job_survey set held_since = null")
    else:
        backdate_whole_scan(conn, work.scan, work.whole_every if event == "pause is over" else "-1 day")
    assert left_after_calls(conn, work) == 0


def test_job_that_had_expired_long_before_its_enqueue_is_cancelled_by_the_next_call(conn):
    report_old_snapshot(conn)
    call(conn, "expire_jobs")
    expiring_job(conn, "1 day")
    assert call(conn, "expire_jobs") == [{"jobs": 1, "has_more": False}]


def test_expired_job_that_was_locked_is_cancelled_by_the_next_call(conn, connect):
    report_old_snapshot(conn)
    late_commit_of_expiring_job(conn, "1 day")
    holder = connect()
    with holder.transaction():
        holder.execute("select from mdm.aa_job for update")
        assert call(conn, "expire_jobs") == [{"jobs": 0, "has_more": False}]
    assert call(conn, "expire_jobs") == [{"jobs": 1, "has_more": False}]


def test_purge_jobs_reads_everything(conn):
    report_old_snapshot(conn)
    call(conn, "cleanup_step")
    done_job(conn, "1 hour")
    assert call(conn, "purge_jobs") == [{"purge_jobs": 1}]


def test_purge_that_failed_is_tried_again_in_the_next_round(conn):
    report_old_snapshot(conn)
    done_job(conn, "1 hour")
    conn.execute("""
        create function refuse() returns trigger language plpgsql as 'begin raise division_by_zero; end';
        create trigger refuse before delete on mdm.aa_job for each row execute function refuse()""")
    call(conn, "cleanup_step")
    assert value(conn, WORK["jobs"].count) == 1
    conn.execute("drop function refuse cascade")
    call(conn, "cleanup_step")
    assert value(conn, WORK["jobs"].count) == 0
