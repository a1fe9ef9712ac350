"""The workloads: what the jobs of a drain do, and which features of the queue they use."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final


@dataclass(frozen=True, slots=True)
class Work:
    """One workload. Job n has the payload {"n": n}. The drivers of the peers get these fields in BENCH_WORK."""

    name: str = "plain"
    handler: str = "noop"  # a function in benchhandlers.py
    jobs: int = 30_000
    baseline: str = "plain"  # the same jobs without the feature
    concurrency: int | None = None  # None: the runner's default
    jobs_per_lock_key: int | None = None
    jobs_per_tenant: int | None = None
    idempotency_keys: bool = False
    max_running: int | None = None
    max_running_per_tenant: int | None = None
    fair: bool = False
    audit_level: str = "full"


PLAIN: Final = Work(concurrency=16)
# Each limit below admits at least as many jobs as there are workers, so the ideal ratio is 1.
WAIT: Final = replace(PLAIN, name="wait", handler="wait", jobs=3_200, baseline="wait")
WORKLOADS: Final = {
    work.name: work
    for work in (
        PLAIN,
        replace(PLAIN, name="result", handler="result"),
        replace(PLAIN, name="async", handler="noop_async"),
        replace(PLAIN, name="tenth-fails", handler="flaky"),
        replace(PLAIN, name="distinct-lock-keys", jobs_per_lock_key=1),
        replace(PLAIN, name="idempotency-keys", idempotency_keys=True),
        replace(PLAIN, name="fair", fair=True, jobs_per_tenant=30),
        replace(PLAIN, name="write", handler="write", jobs=5_000),
        WAIT,
        replace(WAIT, name="wait-max-running", max_running=16),
        replace(WAIT, name="wait-32-lock-keys", jobs_per_lock_key=100),
        replace(WAIT, name="wait-per-tenant", max_running_per_tenant=2, jobs_per_tenant=100),
        replace(WAIT, name="wait-fair-per-tenant", max_running_per_tenant=2, jobs_per_tenant=100, fair=True),
    )
}
