"""A short tour of the queue's features on a real runner, with the settings that a user would have.

`take_tour(dsn)` needs an installed schema, and registers its own kinds. It can be taken again in the same database.
"""

from collections.abc import Callable
from dataclasses import dataclass
from threading import Barrier, Event, Lock, Semaphore
from time import monotonic, sleep
from typing import Any
from uuid import UUID, uuid4

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

from factories.jobs import Connection, call, rows, value
from jobrunner import Context, Job, Jobs, Kind, RateLimited
from jobrunner.db.connect import Target
from jobrunner.deploy.registration import register
from runnerkit import eventually, serving

COOL_DOWN_SECONDS = 0.2
VISIT = "insert into public.tour_visit (tour, stop) values (%s, %s)"
VISITS = "select stop from public.tour_visit where tour = %s order by stop"
JOBS = "select job_kind, status::text, attempts, completed_at, last_error from mdm.aa_job where id = any (%s)"


@dataclass(frozen=True)
class Logins:
    """Who takes part in a tour. The installer creates the tour's table, and reads the results."""

    installer: str
    admin: str
    producer: str
    worker: str


def take_tour(
    logins: Logins | str,
    *,
    midway: Callable[[Callable[[], None]], object] | None = None,
    tenant_id: UUID | None = None,
    has_pooler: bool = False,
) -> None:
    """Run the tour, with one DSN for everything or with separate logins.

    `midway` is called while a job waits to use `ctx.connection()`. Calling its argument lets that job go on early.
    All jobs belong to `tenant_id`. With a tenant, the tour does not wait for its schedule, which has none.
    """
    if isinstance(logins, str):
        logins = Logins(logins, logins, logins, logins)
    tour = uuid4().hex
    has_started, may_go_on, awaits_cancel, has_stopped = Event(), Event(), Event(), Event()
    key, limit = Lock(), Lock()
    jobs = Jobs()
    limited = _add_limited_kinds(jobs, tour)

    @jobs.handler
    def tour_plain() -> int:
        return 1

    @jobs.handler(base_delay="0.1s")
    def tour_retry(job: Job) -> None:
        if job.attempts == 1:
            raise RuntimeError("the first attempt fails")

    @jobs.handler
    def tour_key() -> None:
        _run_alone(key)

    @jobs.handler(max_running=1)
    def tour_limit() -> None:
        _run_alone(limit)

    @jobs.handler(max_rate="10/s")
    def tour_rate() -> None: ...

    @jobs.every("1s")
    def tour_schedule(ctx: Context) -> None:
        ctx.write(VISIT, [tour, "schedule"])

    @jobs.handler
    def tour_workflow(ctx: Context) -> None:
        results = ctx.wait("children", [tour_plain.new(), tour_plain.new()])
        ctx.write(VISIT, [tour, f"workflow {results}"])

    @jobs.handler
    def tour_write(ctx: Context) -> None:
        ctx.write(VISIT, [tour, "write"])

    @jobs.handler
    def tour_connection(ctx: Context) -> None:
        has_started.set()
        may_go_on.wait(90)
        ctx.connection().execute(VISIT, [tour, "connection"])

    @jobs.handler
    def tour_cancel(ctx: Context) -> None:
        ctx.write(VISIT, [tour, "cancelled"])
        awaits_cancel.set()
        eventually(lambda: ctx.cancelled or ctx.stopping)
        has_stopped.set()

    with (
        psycopg.connect(logins.installer, autocommit=True) as conn,
        psycopg.connect(logins.admin, autocommit=True) as admin,
        psycopg.connect(logins.producer, autocommit=True) as producer,
    ):
        _create_table(conn, logins.worker)
        register(logins.admin, jobs)
        ids = [tour_connection.options(tenant_id=tenant_id).enqueue(producer)]
        pooled = {"target": Target(logins.worker, pooler=True), "listen": None} if has_pooler else {}
        with serving(logins.worker, jobs, concurrency=4, **pooled):
            try:
                eventually(has_started.is_set)
                if midway:
                    midway(may_go_on.set)
            finally:
                may_go_on.set()
            kinds = [tour_plain, tour_retry, tour_workflow, tour_write]
            kinds += [tour_key.options(lock_key=tour), tour_limit, tour_rate] * 3
            with producer.transaction():
                ids += [kind.options(tenant_id=tenant_id).enqueue(producer) for kind in kinds + limited]
            eventually(lambda: all(row["completed_at"] for row in rows(conn, JOBS, ids)))
            eventually(lambda: tenant_id or {"stop": "schedule"} in rows(conn, VISITS, tour))

            cancelled_id = tour_cancel.options(tenant_id=tenant_id).enqueue(producer)
            eventually(awaits_cancel.is_set)
            _retry_conflicts(lambda: call(admin, "stop_job", job_id=cancelled_id))
            eventually(has_stopped.is_set)
        _check(conn, tour, ids, cancelled_id)


def _add_limited_kinds(jobs: Jobs, tour: str) -> list[Kind[..., Any]]:
    """Add kinds with a shared limit, a shared lock key and a cool-down, and return the kind of each job to enqueue.

    A job fails its attempt if a limit does not hold.
    """
    api = jobs.limit("tour_api", max_running=1, max_rate_per_tenant="20/s", burst_per_tenant=2)
    slot, key_slots, pair = Lock(), Semaphore(2), Barrier(2)
    refused_at: list[float] = []

    @jobs.handler(shared_limit=api)
    def tour_member() -> None:
        _run_alone(slot)

    @jobs.handler(shared_limit=api)
    def tour_other_member() -> None:
        _run_alone(slot)

    @jobs.handler(max_running_per_lock_key=2)
    def tour_pair() -> None:
        assert key_slots.acquire(blocking=False)
        pair.wait(90)
        key_slots.release()

    @jobs.handler
    def tour_cool_down() -> None:
        if not refused_at:
            refused_at.append(monotonic())
            raise RateLimited(COOL_DOWN_SECONDS)
        assert monotonic() - refused_at[0] >= COOL_DOWN_SECONDS

    return [tour_cool_down, *[tour_member, tour_other_member] * 2, *[tour_pair.options(lock_key=f"{tour} pair")] * 4]


def _run_alone(lock: Lock) -> None:
    """Fail the attempt if it overlaps with another one."""
    assert lock.acquire(blocking=False)
    sleep(0.02)
    lock.release()


def _create_table(conn: Connection, worker_dsn: str) -> None:
    conn.execute("create table if not exists public.tour_visit (tour text, stop text)")
    worker = sql.Identifier(str(conninfo_to_dict(worker_dsn)["user"]))
    conn.execute(sql.SQL("grant insert on public.tour_visit to {}").format(worker))


def _retry_conflicts(statement: Callable[[], object]) -> None:
    """Do what an application with a strict isolation level or a short lock_timeout has to do."""

    def succeeds() -> bool:
        try:
            statement()
        except psycopg.errors.SerializationFailure, psycopg.errors.LockNotAvailable:
            return False
        return True

    eventually(succeeds)


def _check(conn: Connection, tour: str, ids: list[int], cancelled_id: int) -> None:
    for row in rows(conn, JOBS, ids):
        assert (row["status"], row["attempts"]) == ("done", 2 if row["job_kind"] == "tour_retry" else 1), row
    assert rows(conn, JOBS, [cancelled_id])[0]["status"] == "failed"
    stops = [row["stop"] for row in rows(conn, VISITS, tour) if row["stop"] != "schedule"]
    assert stops == ["connection", "workflow [1, 1]", "write"]
    assert value(conn, "select count(*) from mdm.check_job_invariants() where violations > 0") == 0
