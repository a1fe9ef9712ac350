"""Runners that end by themselves: --once, --drain and --drain-all."""

import threading
from collections.abc import Callable
from contextlib import suppress

import pytest

from factories.jobs import (
    Connection,
    claim_one,
    enqueue,
    job,
    make_kind,
    make_tenant,
    status,
    statuses,
)
from jobrunner.model.job import Context, Job
from runnerkit import Mode, drain, eventually, serving
from watched import blocked

pytestmark = pytest.mark.usefixtures("kind")

KIND = "tried"


def test_once_runs_one_job(conn: Connection, dsn: str) -> None:
    for _ in range(3):
        enqueue(conn, KIND)
    assert drain(dsn, {KIND: lambda job, ctx: None}, mode=Mode.ONCE).done == 1
    assert statuses(conn) == {"done": 1, "pending": 2}


def test_once_ends_when_nothing_is_due(dsn: str) -> None:
    assert drain(dsn, {KIND: lambda job, ctx: None}, mode=Mode.ONCE).ran == 0


def test_once_ends_when_its_job_hangs(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND, handler_timeout="0.3 seconds")
    jobs, out = [enqueue(conn, KIND) for _ in range(3)], threading.Event()
    tally = drain(dsn, {KIND: lambda job, ctx: out.wait(30)}, mode=Mode.ONCE)
    out.set()
    assert (tally.failed, sum(job(conn, job_id)["attempts"] for job_id in jobs)) == (1, 1)


@pytest.mark.slow
def test_drain_finds_a_job_behind_thousands_that_must_wait(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND, max_running_per_tenant=1)
    tenant, other = make_tenant(conn), make_tenant(conn)
    first = enqueue(conn, KIND, tenant_id=tenant)
    claim_one(conn, KIND)  # by another runner
    conn.execute(
        """insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, available_at)
           select tenant_id, job_kind, priority, 3, '2020-01-01'
           from mdm.aa_job, generate_series(1, 9000)
           where id = %s""",
        (first,),
    )
    behind = enqueue(conn, KIND, tenant_id=other)
    assert drain(dsn, {KIND: lambda job, ctx: None}).done == 1
    assert status(conn, behind) == "done"


@pytest.mark.parametrize("mode", [Mode.DRAIN, Mode.DRAIN_ALL])
def test_drain_ends_although_a_dead_job_blocks_a_key(conn: Connection, dsn: str, mode: Mode) -> None:
    make_kind(conn, KIND, strict_order=True, max_attempts=1)
    jobs = [enqueue(conn, KIND, {"divisor": divisor}, lock_key=key) for key in "ab" for divisor in (1, key == "b", 1)]
    drain(dsn, {KIND: lambda job, ctx: 1 / job.payload["divisor"]}, mode=mode)
    assert [status(conn, job_id) for job_id in jobs] == ["done", "dlq", "pending", "done", "done", "done"]


def test_drain_all_leaves_other_tenants_alone(conn: Connection, dsn: str) -> None:
    tenant, other = make_tenant(conn), make_tenant(conn)
    mine, theirs = enqueue(conn, KIND, tenant_id=tenant), enqueue(conn, KIND, tenant_id=other)
    drain(dsn, {KIND: lambda job, ctx: None}, mode=Mode.DRAIN_ALL, tenant_ids=(tenant,))
    assert (status(conn, mine), status(conn, theirs)) == ("done", "pending")


def test_drain_all_waits_for_retries_of_its_tenants(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND, base_delay="1 second")
    tenant, runs = make_tenant(conn), list[int]()
    mine = enqueue(conn, KIND, tenant_id=tenant)

    def handler(job: Job, ctx: Context) -> None:
        runs.append(job.id)
        if job.attempts == 1:
            raise ValueError("once more")

    drain(dsn, {KIND: handler}, mode=Mode.DRAIN_ALL, tenant_ids=(tenant,))
    assert (status(conn, mine), runs) == ("done", [mine, mine])


SLOW_COUNT = """
    alter function mdm.job_metrics() rename to job_metrics_at_once;
    create function mdm.job_metrics()
      returns table (metric text, tenant_id uuid, job_kind text, value double precision) language plpgsql
      as 'begin
        return query select m.* from mdm.job_metrics_at_once() m;
        perform pg_advisory_xact_lock_shared(1);
      end';
"""


@pytest.mark.slow
def test_drain_all_does_not_trust_a_count_from_before_a_run_that_failed(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    """Nothing was left when it counted; before it has the answer a job comes, fails, and has to come again."""
    admin, runs = connect(dsn=fresh_dsn), list[int]()
    make_kind(admin, KIND, base_delay="1 second")
    admin.execute(SLOW_COUNT)
    enqueue(admin, KIND, {"first": True})

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            admin.execute("select pg_advisory_lock(1)")
            return
        runs.append(job.attempts)
        if job.attempts == 1:
            raise ValueError("once more")

    with serving(fresh_dsn, {KIND: handler}, mode=Mode.DRAIN_ALL) as served:
        eventually(lambda: blocked(admin, "job_metrics"))
        job_id = enqueue(admin, KIND)
        with suppress(AssertionError):  # a runner may as well not claim while it counts
            eventually(lambda: job(admin, job_id)["last_error"], seconds=3)
        admin.execute("select pg_advisory_unlock(1)")
        served.end()
    assert (status(admin, job_id), runs) in [("done", [1, 2]), ("pending", [])]
