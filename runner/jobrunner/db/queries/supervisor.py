"""The calls that a supervisor makes on behalf of a frozen or dead child."""

from collections.abc import Sequence
from typing import Any

from jobrunner.db.call import Call, function_call, ids


def recover_runner(runner_id: str, *, crashed: bool) -> Call[list[Any]]:
    """Recover the jobs of a dead process; returns job_id and outcome."""
    return function_call("recover_runner", list, "job_id, outcome", worker_id=runner_id, crashed=crashed)


def recover_crash(runner_id: str) -> Call[list[Any]]:
    """Recover the jobs of a child that has crashed, and delay the one that is to blame."""
    columns = """job_id, job_kind, outcome, is_blamed,
        (select v.task from mdm.v_job v where v.job_id = recover_crash.job_id and is_blamed) as task"""
    return function_call("recover_crash", list, columns, worker_id=runner_id)


def fail_job(job_id: int, lease_no: int, *, error: str) -> Call[list[Any]]:
    """Fail a run; returns the job's new status and the seconds until it is due. MJ001 if the lease is lost."""
    columns = "status::text, date_part('epoch', available_at - clock_timestamp()) seconds"
    return function_call("fail_job", list, columns, job_id=job_id, lease_no=lease_no, error=error)


def describe_job(job_id: int) -> Call[list[Any]]:
    """Return what a log line says about a job, or no row if it is gone."""
    columns = """job_kind, tenant_id::text, attempts, last_error,
        (select v.task from mdm.v_job v where v.job_id = %(job_id)s) as task"""
    return function_call("get_job", list, columns, job_id=job_id)


def revoked_leases(job_ids: Sequence[int], lease_nos: Sequence[int]) -> Call[set[int]]:
    """Return the numbers of the leases whose handlers should stop, without extending any."""
    return Call(
        """select l.lease_no
           from unnest(%(job_ids)s::bigint[], %(lease_nos)s::bigint[]) l (job_id, lease_no)
           where mdm.lease_state(l.job_id, l.lease_no) not in ('running', 'done')""",
        ids,
        {"job_ids": list(job_ids), "lease_nos": list(lease_nos)},
    )
