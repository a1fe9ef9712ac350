"""The runs of a schedule without overlap."""

from typing import Any

from factories.jobs import Connection, call, claim_one, fail, make_kind, value
from factories.waits import CHILD, wait

LOCK_KEY = "schedule:sync"


def make_schedule(conn: Connection, name: str = "sync", **options: Any) -> None:
    """Create a schedule without overlap. Its kind is "sync"."""
    if not value(conn, "select count(*) from mdm.aa_job_kind where job_kind = 'sync'"):
        make_kind(conn, "sync")
    given = {"job_kind": "sync", **options}
    call(conn, "set_app_schedule", name=name, cron="1h", job=given, options={"overlap": False})


def run(conn: Connection, name: str = "sync", **options: Any) -> int:
    """Start a run, or return the open one."""
    return int(call(conn, "run_app_schedule", name=name, **options)[0]["run_app_schedule"])


def fire(conn: Connection) -> int:
    """Make all schedules due, and return how many jobs they enqueue."""
    conn.execute("update mdm.aa_job_schedule set next_at = now() - interval '1 hour', due_at = now()")
    return int(call(conn, "run_schedules")[0]["jobs"])


def dead_run(conn: Connection, name: str = "sync") -> int:
    """Return a run that has died without having waited."""
    job_id = run(conn, name)
    fail(conn, claim_one(conn, "sync"), retryable=False)
    return job_id


def waiting_run(conn: Connection, name: str = "sync", **options: Any) -> int:
    job_id = run(conn, name, **options)
    wait(conn, claim_one(conn, "sync"), CHILD)
    return job_id


def cancelled_workflow(conn: Connection, name: str = "sync", **options: Any) -> int:
    job_id = waiting_run(conn, name, **options)
    call(conn, "stop_job", job_id=job_id)
    return job_id


def replayed_runs(conn: Connection, count: int) -> list[int]:
    """Return runs that have died without having waited, and have been replayed together."""
    dead_run(conn)
    conn.execute(
        """insert into mdm.aa_job (job_kind, priority, max_attempts, status, attempts, completed_at, lock_key)
        select job_kind, priority, max_attempts, status, attempts, completed_at, lock_key
        from mdm.aa_job, generate_series(2, %s::int)
        where status = 'dlq'""",
        [count],
    )
    replayed = call(conn, "replay_jobs", filter={"all": True}, limit=count, dry_run=False)
    assert [row["outcome"] for row in replayed] == ["replayed"] * count
    return [row["job_id"] for row in replayed]
