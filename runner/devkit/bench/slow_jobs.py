"""The scenario slow-job: how long a slow job delays the next one, while one worker takes a backlog of short jobs."""

from typing import Final

from kit import Bench
from tables import fill_with, wait_until
from work import Work

SLOW_EVERY: Final = 1_013  # as in benchhandlers.py


def slow_job(bench: Bench) -> None:
    """Report the time from the start of each slow job to the start of the job behind it."""
    jobs = 10_000 if bench.quick else 100_000
    work = Work(handler="rarely_slow")
    with bench.database() as dsn:
        fill_with(dsn, work, jobs)
        with bench.runner(dsn, "--concurrency=16", kinds=work.handler):
            wait_until(lambda: bench.started() >= jobs, 120, "the start of all jobs")
        started_at = dict(bench.starts())
    delays = [max(0.0, started_at[n + 1] - started_at[n]) for n in range(SLOW_EVERY, jobs - 1, SLOW_EVERY)]
    bench.times("slow-job", "delay of a no-op job behind one that sleeps 0.1 s", delays, 50, 95)
