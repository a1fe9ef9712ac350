"""The calls for schedules, recovery, expiry and cleanup."""

from typing import NamedTuple

from jobrunner.db.call import Call, function_call, outcomes


class Scheduled(NamedTuple):
    """How many jobs may start now, and in how many seconds to ask again."""

    jobs: int
    next_seconds: float  # infinity = no schedule or wait needs it


def run_schedules() -> Call[Scheduled]:
    """Enqueue the jobs of due schedules, and make the jobs due whose waits are over.

    Reading `session_user` fails the whole call if the login has been dropped. Otherwise a schedule would get the error.
    """
    return Call(
        """select s.jobs + w.jobs,
             coalesce(date_part('epoch', least(s.next_at, w.next_at) - clock_timestamp()), 'infinity')
           from mdm.run_schedules() s, mdm.resolve_waits() w
           where session_user is not null""",
        lambda rows: Scheduled._make(rows[0]),
    )


def recover_stale_jobs(*, limit: int = 500) -> Call[list[tuple[int, str]]]:
    """Recover the jobs whose heartbeats have stopped; returns ids and outcomes."""
    return function_call("recover_stale_jobs", outcomes, "job_id, outcome", limit=limit)


def expire_jobs() -> Call[bool]:
    """Cancel some of the jobs that have expired; returns whether there are more."""
    return Call("select has_more from mdm.expire_jobs()", lambda rows: rows[0][0])


def cleanup_step() -> Call[bool]:
    """Do one round of all maintenance; returns whether more is left. What a crash undoes is done again."""
    return Call("select mdm.cleanup_step(), set_config('synchronous_commit', 'off', true)", lambda rows: rows[0][0])
