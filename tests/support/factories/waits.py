"""A worker's side of a workflow, in SQL."""

from typing import Any

from psycopg.types.json import Jsonb

from factories.jobs import Connection, call, claim_one, enqueue, fail, finish, make_kind, value

CHILD = {"job_kind": "reindex"}


def start_parent(conn: Connection, kind: str = "parent", **options: Any) -> dict[str, Any]:
    """Enqueue and claim a job that is to wait."""
    if not value(conn, "select count(*) from mdm.aa_job_kind where job_kind = %s", kind):
        make_kind(conn, kind)
    enqueue(conn, kind, **options)
    return claim_one(conn, kind)


def wait(conn: Connection, parent: dict[str, Any], *items: Any, name: str = "first", timeout: str | None = None) -> Any:
    """Return the outcomes, or None if the job now waits."""
    query = "select mdm.wait_for_jobs(%s, %s, %s, %s, %s::interval)"
    return value(conn, query, parent["id"], parent["lease_no"], name, Jsonb(list(items)), timeout)


def open_wait(conn: Connection, parent: dict[str, Any], *items: Any, name: str = "first", **options: Any) -> None:
    """Begin a wait with the options that only open_waits has."""
    request = {"job_id": parent["id"], "lease_no": parent["lease_no"], "name": name, "jobs": items, **options}
    call(conn, "open_waits", waits=Jsonb([request]))


def finish_with(conn: Connection, child: dict[str, Any], result: Any) -> None:
    call(conn, "save_step", job_id=child["id"], lease_no=child["lease_no"], name="result", value=Jsonb(result))
    finish(conn, child)


def finish_before_result(conn: Connection, child: dict[str, Any]) -> None:
    """Finish a job whose handler has yet to return."""
    with conn.transaction():
        call(conn, "expect_result", job_id=child["id"], lease_no=child["lease_no"])
        finish(conn, child)


def return_late(conn: Connection, child: dict[str, Any], **steps: Any) -> None:
    lease = {"job_ids": [child["id"]], "lease_nos": [child["lease_no"]]}
    call(conn, "save_late_outcomes", **lease, steps=[Jsonb(steps)], errors=None)


def stop_for_repair(conn: Connection, kind: str = "reindex", claimed: dict[str, Any] | None = None) -> int:
    """Stop a claimed job, or else the next of a kind, for a repair. Return its ID."""
    job = claimed or claim_one(conn, kind)
    step = {"name": "jobrunner.needs_repair", "value": Jsonb(True)}
    call(conn, "save_step", job_id=job["id"], lease_no=job["lease_no"], **step)
    fail(conn, job, "does not fit", retryable=False)
    return int(job["id"])


def continue_job(conn: Connection, claimed: dict[str, Any], **successor: Any) -> int:
    """Finish a job, and return the ID of the job in which it continues."""
    with conn.transaction():
        query = "select mdm.continue_job(%s, %s, %s)"
        job_id = value(conn, query, claimed["id"], claimed["lease_no"], Jsonb(successor))
        finish(conn, claimed)
    return int(job_id)


def send(conn: Connection, key: str, content: Any = None, **options: Any) -> bool:
    return bool(call(conn, "send_signal", key=key, value=Jsonb(content), **options)[0]["send_signal"])


def send_to(conn: Connection, job: dict[str, Any], content: Any, key: str = "review", **options: Any) -> bool:
    """Address a signal to a job."""
    address = Jsonb({"job_id": job["id"], **options})
    return bool(value(conn, "select mdm.put_signal(%s, %s, %s)", key, Jsonb(content), address))


def resolve(conn: Connection) -> int:
    """Return how many jobs became due."""
    return int(value(conn, "select mdm.close_batches()") or 0)


def resume(conn: Connection, name: str = "first", kind: str = "parent") -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Claim a parent whose wait is over, and return it with the outcomes."""
    resolve(conn)
    parent = claim_one(conn, kind)
    return parent, wait(conn, parent, name=name)


def brief(outcomes: list[dict[str, Any]]) -> list[Any]:
    """Return each result, or the status if it is not done."""
    return [each["result"] if each["status"] == "done" else each["status"] for each in outcomes]


def clear_jobs(conn: Connection) -> None:
    """Delete all jobs, waits and signals, between the rounds of a test."""
    conn.execute(
        "delete from mdm.aa_job; delete from mdm.aa_job_step; delete from mdm.aa_job_signal;"
        " delete from mdm.aa_job_wait; delete from mdm.aa_job_wait_item; delete from mdm.aa_job_wait_event;"
        " delete from mdm.aa_job_continuation; delete from mdm.aa_job_handover; delete from mdm.aa_job_schedule_run"
    )
