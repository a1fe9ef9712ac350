"""The error that follows a job's completion meets a purge, or another lease."""

from factories.jobs import call, finish, make_job, value

STEPS = "select count(*) from mdm.aa_job_step"


def save(conn, job, lease_no=None):
    call(conn, "save_late_errors", job_ids=[job["id"]], lease_nos=[lease_no or job["lease_no"]], errors=["late"])


def test_purge_leaves_no_error_behind(conn, overlap):
    job = make_job(conn, "running")
    finish(conn, job)
    conn.execute("update mdm.aa_job set completed_at = now() - interval '1 year'")
    overlap(lambda early: call(early, "purge_jobs"), lambda late: save(late, job))
    assert value(conn, "select count(*) from mdm.aa_job") == 0
    assert value(conn, STEPS) == 0


def test_jobs_are_locked_in_the_order_of_a_purge(conn, overlap):
    first, second = jobs = [make_job(conn, "running") for _ in range(2)]
    for job in jobs:
        finish(conn, job)
    lock = "select from mdm.aa_job where id = %s for update nowait"
    leases = {"job_ids": [second["id"], first["id"]], "lease_nos": [second["lease_no"], first["lease_no"]]}
    overlap(
        lambda early: early.execute(lock, [first["id"]]),
        lambda late: call(late, "save_late_errors", **leases, errors=["late", "late"]),
        before_commit=lambda early: early.execute(lock, [second["id"]]),
    )
    assert value(conn, STEPS) == 2


def test_only_the_lease_that_has_finished_a_job_stores_an_error_and_only_once(conn):
    job = make_job(conn, "running")
    save(conn, job)
    finish(conn, job)
    save(conn, job, lease_no=job["lease_no"] + 1)
    assert value(conn, STEPS) == 0
    save(conn, job)
    save(conn, job)
    assert value(conn, STEPS) == 1
