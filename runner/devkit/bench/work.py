"""The workloads: what the jobs of a drain do, and which features of the queue they use."""

from dataclasses import dataclass, replace
from typing import Final


@dataclass(frozen=True, slots=True)
class Work:
    """One workload. Job n has the payload {"n": n}. The drivers of the peers get these fields in BENCH_WORK."""

    name: str = "plain"
    about: str = "do nothing"  # what the jobs do
    handler: str = "noop"  # a function in the module
    module: str = "benchhandlers"
    jobs: int = 8_000  # in a slice
    baseline: str = "plain"  # the same jobs without the feature
    concurrency: int | None = None  # None: the runner's default
    jobs_per_lock_key: int | None = None
    jobs_per_tenant: int | None = None
    idempotency_keys: bool = False
    max_running: int | None = None
    max_running_per_tenant: int | None = None
    max_rate: str | None = None
    max_rate_per_tenant: str | None = None
    fair: bool = False
    audit_level: str = "full"
    bulk_size: int | None = None  # jobs per call of a bulk handler
    writes: bool = False  # job n inserts n into bench_effect
    beside_computing: bool = False  # one more job computes in Python all the while
    children: int = 0  # of each workflow
    children_run: str = "queued"  # DBOS also has "in-process" and "steps"
    orm: str = ""  # "django" or "sqlalchemy"
    steps: int = 0  # saved before the ORM's transaction
    bounded: bool = False  # PgQueuer claims only as many jobs as two of its batches have
    acks_late: bool = True  # of the tasks in same_tasks.py


FETCHED: Final = -1.0  # what a fetch of the fan-out records in place of a time
TRICKLE_KINDS: Final = tuple(f"app.tasks.kind_{number}" for number in range(100))
PLAIN: Final = Work(concurrency=16)
# Each limit below admits at least as many jobs as there are workers, so the ideal ratio is 1.
WAIT: Final = replace(PLAIN, name="wait", about="sleep for 20 ms", handler="wait", jobs=640, baseline="wait")
WORKLOADS: Final = {
    work.name: work
    for work in (
        PLAIN,
        replace(PLAIN, name="result", about="return a small result", handler="result"),
        replace(PLAIN, name="async", about="have an `async def` handler", handler="noop_async"),
        replace(PLAIN, name="tenth-fails", about="fail one time in ten", handler="flaky"),
        replace(PLAIN, name="distinct-lock-keys", about="each have their own lock key", jobs_per_lock_key=1),
        replace(PLAIN, name="idempotency-keys", about="each have an idempotency key", idempotency_keys=True),
        replace(PLAIN, name="fair", about="are scheduled fairly across 1,000 tenants", fair=True, jobs_per_tenant=8),
        WAIT,
        replace(WAIT, name="wait-max-running", about="sleep, with `max_running` 16", max_running=16),
        replace(WAIT, name="wait-32-lock-keys", about="sleep, and share 32 lock keys", jobs_per_lock_key=20),
        replace(
            WAIT,
            name="wait-per-tenant",
            about="sleep, with a tenant limit",
            max_running_per_tenant=2,
            jobs_per_tenant=20,
        ),
        replace(
            WAIT,
            name="wait-fair-per-tenant",
            about="sleep, with a tenant limit and fair scheduling",
            max_running_per_tenant=2,
            jobs_per_tenant=20,
            fair=True,
        ),
    )
}
# Every job inserts one row. The sizes give each slice about a second, and `write` is next to its baseline.
WRITE: Final = replace(PLAIN, writes=True, baseline="write-separately")
WRITES: Final = {
    work.name: work
    for work in (
        replace(WRITE, name="write-connection", handler="write_connection", jobs=600),
        replace(WRITE, name="write-separately", handler="write_separately", jobs=2_500),
        replace(WRITE, name="write", handler="write"),
        replace(WRITE, name="write-bulk", handler="write_bulk", bulk_size=100),
        replace(WRITE, name="write-bulk-1000", handler="write_bulk_1000", bulk_size=1_000),
    )
}
BESIDE_COMPUTING: Final = replace(PLAIN, name="noop-beside-computing", jobs=3_000, beside_computing=True)
COMPUTING: Final = {
    work.name: work
    for work in (
        replace(BESIDE_COMPUTING, about="do nothing, beside a job that computes"),
        replace(
            BESIDE_COMPUTING,
            name="write-beside-computing",
            about="call `ctx.write`, beside a job that computes",
            handler="write",
            jobs=2_000,
            baseline=BESIDE_COMPUTING.name,
            writes=True,
        ),
        replace(
            WRITE,
            name="compute-and-write",
            about="each compute for a few milliseconds, and call `ctx.write`",
            handler="compute_and_write",
            jobs=200,
        ),
    )
}
# Every job reads a row and inserts one, in a transaction of its ORM.
ORM: Final = replace(PLAIN, handler="orm_separately", module="ormhandlers", jobs=2_000, writes=True)
ORM_WORKLOADS: Final = {
    work.name: work
    for work in (
        replace(ORM, name="django", about="Django", orm="django"),
        replace(ORM, name="sqlalchemy", about="SQLAlchemy", orm="sqlalchemy"),
        replace(ORM, name="ten-steps", about="Ten steps", orm="sqlalchemy", steps=10, jobs=150),
    )
}
