"""Enqueues, claims, ages and reads jobs. Most helpers call the public function of the same name."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Any, LiteralString
from uuid import UUID, uuid4

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.json import Jsonb

Connection = psycopg.Connection[Any]
Row = dict[str, Any]

STATES = ("pending", "running", "done", "failed", "dlq")
KIND = "reindex"
NAME: LiteralString = "update mdm.aa_tenant set name = %s where id = %s"
# What p_retry_after becomes for a kind with max_delay 6 h, as reindex has
CLAMPED_DELAYS = [
    ("0", timedelta(0)),
    ("-1 hour", timedelta(0)),
    ("-100 years", timedelta(0)),
    ("90 seconds", timedelta(seconds=90)),
    ("6 hours", timedelta(hours=6)),
    ("6 hours 1 second", timedelta(hours=6)),
    ("1 day", timedelta(hours=6)),
    ("1000 years", timedelta(hours=6)),
    ("178000000 years", timedelta(hours=6)),
]


def rows(conn: Connection, query: LiteralString, *parameters: Any) -> list[Row]:
    """Run a query and return its rows as dicts."""
    with conn.cursor(row_factory=dict_row) as cursor:
        return cursor.execute(query, parameters).fetchall()


def value(conn: Connection, query: LiteralString, *parameters: Any) -> Any:
    """Run a query and return the first column of its only row."""
    found = conn.execute(query, parameters).fetchall()
    if not found:
        raise LookupError(f"no row: {query}")
    [row] = found
    return row[0]


def delay_bounds(conn: Connection, job_id: int, before: datetime) -> tuple[timedelta, timedelta]:
    """Return the least and most by which a call between `before` and now can have delayed the job."""
    due = job(conn, job_id)["available_at"]
    return due - value(conn, "select clock_timestamp()"), due - before


def call(conn: Connection, function: str, **parameters: Any) -> list[Row]:
    """Call mdm.<function> with named parameters (without p_) and return its rows; dicts are sent as jsonb."""
    arguments = ", ".join(f"p_{name} => %({name})s" for name in parameters)
    query = f'select * from mdm."{function}"({arguments})'
    values = {name: Jsonb(given) if isinstance(given, dict) else given for name, given in parameters.items()}
    with conn.cursor(row_factory=dict_row) as cursor:
        return cursor.execute(query, values).fetchall()


def enqueue(conn: Connection, job_kind: str = KIND, payload: Any = None, **parameters: Any) -> int:
    """Enqueue a job; parameters as in mdm.enqueue_job, without p_."""
    [row] = call(conn, "enqueue_job", job_kind=job_kind, payload=Jsonb(payload or {}), **parameters)
    return int(row["enqueue_job"])


def enqueue_many(conn: Connection, job_kind: str, count: int) -> None:
    """Enqueue so many jobs in one transaction."""
    conn.execute("select mdm.enqueue_job(%s) from generate_series(1, %s)", (job_kind, count))


def claim(conn: Connection, *kinds: str, worker_id: str = "w1", limit: int = 1, **parameters: Any) -> list[Row]:
    """Claim up to `limit` jobs of `kinds` (default: reindex); whole rows."""
    return call(conn, "claim_job", worker_id=worker_id, kinds=list(kinds or (KIND,)), limit=limit, **parameters)


def claim_one(conn: Connection, *kinds: str, **parameters: Any) -> Row:
    """Claim exactly one job."""
    [row] = claim(conn, *kinds, **parameters)
    return row


def claim_beside(conn: Connection, older: Row) -> list[Row]:
    """Let a running job give way, and claim it again together with the newer job of its key. Returns both."""
    call(conn, "yield_job", job_id=older["id"], lease_no=older["lease_no"])
    return sorted(claim(conn, older["job_kind"], limit=2), key=lambda each: each["id"])


def finish(conn: Connection, claimed: Row) -> None:
    """Finish a claimed row."""
    call(conn, "finish_job", job_id=claimed["id"], lease_no=claimed["lease_no"])


def fail(conn: Connection, claimed: Row, error: str | None = "broken", **parameters: Any) -> Row:
    """Fail a claimed row; returns its new status and available_at."""
    [row] = call(conn, "fail_job", job_id=claimed["id"], lease_no=claimed["lease_no"], error=error, **parameters)
    return row


def release(conn: Connection, claimed: Row, **parameters: Any) -> None:
    """Release a claimed row."""
    call(conn, "release_job", job_id=claimed["id"], lease_no=claimed["lease_no"], **parameters)


def cool_down(conn: Connection, claimed: Row, **parameters: Any) -> Row:
    """Release a claimed row and start a cool-down; parameters as in mdm.start_cool_down, without p_."""
    [row] = call(conn, "start_cool_down", job_id=claimed["id"], lease_no=claimed["lease_no"], **parameters)
    return row["start_cool_down"]


def cool_down_key(conn: Connection, claimed: Row, **parameters: Any) -> Row:
    """Like `cool_down`, for the job's lock key."""
    [row] = call(conn, "start_lock_key_cool_down", job_id=claimed["id"], lease_no=claimed["lease_no"], **parameters)
    started: Row = row["start_lock_key_cool_down"]
    return started


def recover(conn: Connection, **parameters: Any) -> dict[int, str]:
    """Recover stale jobs: id -> outcome."""
    return {row["job_id"]: row["outcome"] for row in call(conn, "recover_stale_jobs", **parameters)}


def age(conn: Connection, *job_ids: int, by: timedelta = timedelta(hours=100)) -> None:
    """Set claimed_at and heartbeat_at back, as if the worker had been silent for `by` (more than any stale_ttl)."""
    conn.execute(
        "update mdm.aa_job set claimed_at = claimed_at - %(by)s, heartbeat_at = heartbeat_at - %(by)s"
        " where id = any(%(ids)s)",
        {"by": by, "ids": list(job_ids)},
    )


def make_due(conn: Connection, *job_ids: int) -> None:
    """Let retries be due now."""
    conn.execute("update mdm.aa_job set available_at = clock_timestamp() where id = any(%s)", (list(job_ids),))


def stored(conn: Connection, job_id: int) -> Row | None:
    """Return the whole row of a job, None when it is gone."""
    found = rows(conn, "select * from mdm.aa_job where id = %s", job_id)
    return found[0] if found else None


def job(conn: Connection, job_id: int) -> Row:
    """Return the whole row of a job that must be there."""
    row = stored(conn, job_id)
    assert row is not None, f"job {job_id} is gone"
    return row


def status(conn: Connection, job_id: int) -> str:
    """Return the status of a job, `gone` when there is none."""
    return str(value(conn, "select coalesce((select status::text from mdm.aa_job where id = %s), 'gone')", job_id))


def statuses(conn: Connection) -> dict[str, int]:
    """Count all jobs by status."""
    return dict(conn.execute("select status::text, count(*) from mdm.aa_job group by status").fetchall())


def audit(conn: Connection, job_id: int | str) -> list[Row]:
    """Return the audit rows of a job (or kind), in the order of writing."""
    return rows(conn, "select * from mdm.aa_audit_log where object_id = %s order by id", str(job_id))


def actions(conn: Connection, job_id: int | str) -> list[str]:
    """Return the audited actions of a job (or kind), in the order of writing."""
    return [row["action"] for row in audit(conn, job_id)]


def violations(conn: Connection) -> dict[str, int]:
    """Return the invariants that do not hold, with the number of violations."""
    return dict(conn.execute("select name, violations from mdm.check_job_invariants() where violations > 0").fetchall())


def make_tenant(conn: Connection, name: str = "", metadata: Any = None) -> UUID:
    """Make a tenant and return its id."""
    tenant_id, stored_metadata = uuid4(), Jsonb({} if metadata is None else metadata)
    conn.execute("insert into mdm.aa_tenant values (%s, %s, %s)", (tenant_id, name, stored_metadata))
    return tenant_id


def name_of(conn: Connection, tenant_id: UUID) -> str:
    """Return the name of a tenant: what handlers of tests write by NAME."""
    return str(value(conn, "select name from mdm.aa_tenant where id = %s", tenant_id))


def make_kind(conn: Connection, name: str, **settings: Any) -> str:
    """Register or change a kind."""
    call(conn, "set_job_kind", job_kind=name, settings=Jsonb(settings))
    return name


def shorten_ttl(conn: Connection, job_kind: str, stale_ttl: str) -> None:
    """Give a kind a stale_ttl that is shorter than allowed; for a database of the test's own."""
    conn.execute("alter table mdm.aa_job_kind drop constraint if exists aa_job_kind_stale_ttl_check")
    conn.execute("update mdm.aa_job_kind set stale_ttl = %s where job_kind = %s", (stale_ttl, job_kind))


def make_job(conn: Connection, state: str, job_kind: str = KIND, **parameters: Any) -> Row:
    """Make a job that came to `state` the way a job comes there, and return its row.

    No other job of the kind may be due. Ended jobs have kept the lease they ended with.
    """
    job_id = enqueue(conn, job_kind, **parameters)
    if state == "pending":
        return job(conn, job_id)
    claimed = claim_one(conn, job_kind)
    assert claimed["id"] == job_id
    if state == "done":
        finish(conn, claimed)
    elif state == "dlq":
        fail(conn, claimed, retryable=False)
    elif state == "failed":
        call(conn, "stop_job", job_id=job_id)
    return job(conn, job_id)


@contextmanager
def refused(
    sqlstate: str, *, detail: str | None = None, match: str = ""
) -> Iterator[pytest.ExceptionInfo[psycopg.Error]]:
    """Expect an error with this SQLSTATE, this detail (if given) and this part of a message; ours name a remedy."""
    with pytest.raises(psycopg.Error) as raised:
        yield raised
    error = raised.value
    assert error.sqlstate == sqlstate, f"{error.sqlstate}: {error}"
    assert detail is None or error.diag.message_detail == detail, error.diag.message_detail
    assert match in (error.diag.message_primary or ""), error
    assert not sqlstate.startswith("MJ") or error.diag.message_hint, "no hint names the remedy"


def ids(jobs: Sequence[Row]) -> list[int]:
    """Return the ids of rows, in their order."""
    return [row["id"] for row in jobs]


def snapshot(conn: Connection) -> list[Row]:
    """Return all that is stored of jobs and audit, to compare before and after."""
    jobs = rows(conn, "select * from mdm.aa_job order by id")
    return jobs + rows(conn, "select * from mdm.aa_audit_log order by id")


def changes(before: Row, after: Row) -> Row:
    """Return the columns that differ, with their new values."""
    return {name: after[name] for name in before if after[name] != before[name]}


def heard(conn: Connection, listener: Connection) -> list[str]:
    """Return the kinds that `listener` (which listens on mdm_jobs) was notified of; a last notification ends them."""
    conn.execute("notify mdm_jobs, 'end'")
    kinds: list[str] = []
    for notification in listener.notifies(timeout=10):
        if notification.payload == "end":
            return kinds
        kinds.append(notification.payload)
    raise AssertionError("the last notification has not come")


def add_ended(
    conn: Connection,
    count: int,
    job_kind: str = KIND,
    *,
    state: str = "dlq",
    tenant_id: UUID | None = None,
    error: str | None = None,
    days_ago: int = 0,
) -> None:
    """Insert many jobs that ended a millisecond apart, without their audit rows."""
    conn.execute(
        """insert into mdm.aa_job (job_kind, status, tenant_id, last_error, priority, max_attempts, completed_at)
           select %s, %s::mdm.job_status, %s, %s, 100, 1, now() - make_interval(days => %s, secs => g / 1000.0)
           from generate_series(%s::int, 1, -1) g""",
        (job_kind, state, tenant_id, error, days_ago, count),
    )
