"""Jobs with lock keys and limits: which are parked, and every way in which an attempt can end."""

from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any

from psycopg.types.json import Jsonb

from factories.jobs import Connection, Row, age, call, claim, fail, finish, make_kind, recover, release, rows

# The manual's rule, as a subquery on a job j: the job of its lock key that no later one may pass under strict_order.
BLOCKER = """
    select min(b.id)
    from mdm.aa_job b
    join mdm.aa_job_kind s on s.job_kind = b.job_kind and s.strict_order
    where b.lock_key = j.lock_key and b.tenant_id is not distinct from j.tenant_id
      and (b.completed_at is null or b.status = 'dlq' and not exists (
        select from mdm.aa_job n
        where (n.job_kind, n.idempotency_key) = (b.job_kind, b.idempotency_key)
          and n.tenant_id is not distinct from b.tenant_id and n.key_no > b.key_no))
"""


def parked(conn: Connection) -> list[int]:
    """Return the ids of the jobs that are parked."""
    found = rows(conn, "select id from mdm.aa_job where status = 'pending' and available_at = 'infinity' order by id")
    return [row["id"] for row in found]


def share_limit(conn: Connection, name: str, *kinds: str, **settings: Any) -> None:
    """Create or change a shared limit, and let these kinds join it."""
    call(conn, "set_shared_limit", name=name, settings=Jsonb(settings))
    for kind in kinds:
        make_kind(conn, kind, shared_limit=name)


def lose_wake_ups(conn: Connection) -> None:
    """Drop the requests for wake-ups, as a crash of the server does, so that only a sweep finds the parked jobs."""
    conn.execute("delete from mdm.aa_job_wake_up")


def poll_without_sweep(conn: Connection, *kinds: str, worker: Connection | None = None, limit: int = 10) -> list[Row]:
    """Claim as a worker whose timer has ended, while sweeps are paused. `conn` must own the tables."""
    worker = worker or conn
    conn.execute("insert into mdm.aa_job_sweep (paused_until) values (clock_timestamp() + '10 s')")
    worker.execute("reset mdm.sweep_at")
    return claim(worker, *kinds, limit=limit, floor={})


def hold_keys(conn: Connection, job_kind: str, count: int, tenant_id: object = None) -> list[int]:
    """Leave a running and a parked job on each of the lock keys 0000, 0001 and so on. Returns the running ones."""
    conn.execute(
        "select mdm.enqueue_job(%s, p_tenant_id => %s, p_lock_key => to_char(n / 2, 'FM0000'))"
        " from generate_series(0, %s) n",
        (job_kind, tenant_id, 2 * count - 1),
    )
    holders = sorted(row["id"] for row in call(conn, "claim_job", worker_id="holder", kinds=[job_kind], limit=10_000))
    lose_wake_ups(conn)
    return holders


def pass_time(conn: Connection, seconds: float) -> None:
    """Let the token buckets, cool-downs and members' turns be as they would be after this long."""
    conn.execute(
        """with cool_downs as (
             update mdm.aa_job_cool_down
             set started_at = started_at - %(by)s, ends_at = ends_at - %(by)s, repeats_since = repeats_since - %(by)s),
           turns as (
             update mdm.aa_job_member_turn
             set waits_since = waits_since - %(by)s, asked_at = asked_at - %(by)s, expires_at = expires_at - %(by)s,
               worker_kept_until = worker_kept_until - %(by)s)
           update mdm.aa_job_bucket set tokens_at = tokens_at - %(by)s, wake_at = wake_at - %(by)s""",
        {"by": timedelta(seconds=seconds)},
    )


def largest_burst(starts: Iterable[float], per_second: float) -> float:
    """Return the most by which the starts in any period exceed what the rate allows in it."""
    largest, lowest = 0.0, float("inf")
    ordered = sorted(starts)
    for number, at in enumerate(ordered):
        ahead = number - per_second * (at - ordered[0])
        lowest = min(lowest, ahead)
        largest = max(largest, ahead - lowest + 1)
    return largest


def finish_many(conn: Connection, claimed: Row) -> None:
    call(conn, "finish_jobs", job_ids=[claimed["id"]], lease_nos=[claimed["lease_no"]])


def fail_many(conn: Connection, claimed: Row) -> None:
    call(conn, "fail_jobs", job_ids=[claimed["id"]], lease_nos=[claimed["lease_no"]], errors=["broken"])


def release_many(conn: Connection, claimed: Row) -> None:
    call(
        conn, "release_jobs", job_ids=[claimed["id"]], lease_nos=[claimed["lease_no"]],
        retry_afters=[timedelta(hours=1)],
    )  # fmt: skip


def release_later(conn: Connection, claimed: Row) -> None:
    release(conn, claimed, retry_after="1 hour")


def stop(conn: Connection, claimed: Row) -> None:
    call(conn, "stop_job", job_id=claimed["id"])


def die(conn: Connection, claimed: Row) -> None:
    fail(conn, claimed, retryable=False)


def crash(conn: Connection, claimed: Row) -> None:
    """Let the job go silent with its last attempt, alone in its process, so that recovery ends it."""
    conn.execute(
        "update mdm.aa_job set max_attempts = 1, claimed_together = 1, claimed_by = 'crashed' where id = %s",
        (claimed["id"],),
    )
    age(conn, claimed["id"])
    assert recover(conn) == {claimed["id"]: "dlq"}


# After each of these the job is not due for a while, or never again.
ENDS: dict[str, Callable[[Connection, Row], Any]] = {
    "finish_job": finish,
    "finish_jobs": finish_many,
    "fail_job": fail,
    "fail_jobs": fail_many,
    "fail_job for good": die,
    "release_job": release_later,
    "release_jobs": release_many,
    "stop_job": stop,
    "recover_stale_jobs": crash,
}
# These wake the next job themselves. After the others, the next claim does.
COMPLETIONS = [how for how in ENDS if how not in ("stop_job", "recover_stale_jobs")]
