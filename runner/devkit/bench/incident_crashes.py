"""The crashes of the scenario `incidents`: two supervised runners work on sleeping jobs when something goes wrong."""

import os
import signal
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from random import Random
from time import time
from typing import Final

from incidentkit import TENANTS, Figures, Site
from tables import number_of, wait_until

MINUTES: Final = 3
RECOVERY_MINUTES: Final = 5  # how long the jobs of a killed runner are awaited
# The process with the most jobs that have been in a crash. Without any, that with the most jobs.
VICTIM: Final = """
    select split_part(claimed_by, '/', 2)::int
    from mdm.aa_job
    where status = 'running'
    group by claimed_by
    order by sum(recoveries) desc, count(*) desc
    limit 1
"""
RESTARTED: Final = """
    select coalesce(bool_or(run_alone) or every(status <> 'pending'), false)::int
    from mdm.aa_job
    where recoveries > 0
"""


@dataclass(frozen=True, slots=True)
class Load:
    kind: str
    concurrency: int
    jobs_per_call: int = 1

    @property
    def capacity(self) -> int:
        """How many jobs two runners can have running."""
        return 2 * self.concurrency * self.jobs_per_call


PLAIN: Final = Load("plain", 16)
ASYNC: Final = Load("async", 200)
BULK: Final = Load("bulk", 4, 50)
LIMITED: Final = Load("limited", 16)


class Backlog:
    """Keeps as many jobs pending as the runners can have running, so that a retry is not lost behind the backlog."""

    def __init__(self, site: Site, load: Load) -> None:
        self.longest_seconds = 2 if site.bench.quick else 20
        self._site = site
        self._load = load
        self._random = Random(1)

    def top_up(self) -> None:
        ready = "select count(*) from mdm.aa_job where status = 'pending' and available_at <= now() and recoveries = 0"
        self._site.enqueue(self._job() for _ in range(self._load.capacity - number_of(self._site.conn, ready)))

    def run(self, seconds: float) -> float:
        """Keep the runners busy, and return an urgent job's longest wait."""

        def probe() -> list[int]:
            self.top_up()
            return self._site.enqueue([{"job_kind": "urgent"}])

        return self._site.longest_wait(probe, seconds)

    def _job(self) -> dict[str, object]:
        seconds = self._random.uniform(0.05, 1) * self.longest_seconds
        job: dict[str, object] = {"job_kind": self._load.kind, "payload": {"seconds": seconds}}
        if self._load is LIMITED:
            job |= {"tenant_id": str(self._random.choice(TENANTS)), "lock_key": str(self._random.randrange(4))}
        return job


def _measure(load: Load, incident: Callable[[Site], object], site: Site) -> Figures:
    backlog = Backlog(site, load)
    for _ in range(2):
        site.start_runner(f"{load.kind},urgent,poison,freeze", "--processes=1", f"--concurrency={load.concurrency}")
    backlog.run(backlog.longest_seconds)
    seconds = 60 * (site.bench.options.minutes or (0.1 if site.bench.quick else MINUTES))
    began = time()
    incident(site)
    waited = backlog.run(seconds + backlog.longest_seconds)  # until the last jobs of the period have ended
    runs = [map(float, line.split()) for line in site.work_log.read_text().splitlines()]
    worked = sum(jobs * max(0, min(end, began + seconds) - max(start, began)) for start, end, jobs in runs)
    charged = f"""select count(*) from mdm.aa_job
        where job_kind = '{load.kind}' and attempts > (status in ('running', 'done'))::int"""
    return {
        ("pace", "%"): 100 * worked / (load.capacity * seconds),
        ("an urgent job's longest wait", "s"): waited,
        ("healthy jobs that lost an attempt", "jobs"): number_of(site.conn, charged),
    }


def _kill(site: Site) -> None:
    os.kill(number_of(site.conn, VICTIM), signal.SIGKILL)


def _kill_twice(load: Load, site: Site) -> None:
    """The second kill hits the jobs that have just restarted."""
    _kill(site)
    wait_until(lambda: number_of(site.conn, RESTARTED) > 0, 120, "the restart of the jobs", poll_seconds=0.2)
    Backlog(site, load).run(1)
    _kill(site)


def _run_next(kind: str, site: Site) -> None:
    """Put a job at the head of the backlog, without giving its retries a priority."""
    site.conn.execute("select mdm.enqueue_job(%s, p_available_at => now() - interval '1 minute')", (kind,))


def _poison_many(site: Site) -> Figures:
    figures = _measure(PLAIN, lambda site: site.enqueue([{"job_kind": "poison"}] * 50), site)
    named = "select count(*) from mdm.job_warnings() where name = 'crashing' and job_kind = 'poison'"
    return figures | {("warnings that name the kind", "warnings"): number_of(site.conn, named)}


def _lose_runner(site: Site) -> Figures:
    """A runner without a supervisor is killed and replaced."""
    start = partial(site.start_runner, "plain,urgent", f"--concurrency={PLAIN.concurrency}")
    backlog = Backlog(site, PLAIN)
    victim = start()
    start()
    backlog.run(backlog.longest_seconds)
    victim.kill()
    began = time()
    start()
    left = f"""select count(*) from mdm.aa_job
        where status <> 'done' and (recoveries > 0 or split_part(claimed_by, '/', 2) = '{victim.pid}')"""
    while number_of(site.conn, left) and time() < began + (5 if site.bench.quick else 60 * RECOVERY_MINUTES):
        backlog.run(1)
    return {("waited for its jobs", "s"): time() - began, ("still unfinished", "jobs"): number_of(site.conn, left)}


CRASHES: Final[Mapping[str, Callable[[Site], Figures]]] = {
    "undisturbed": partial(_measure, PLAIN, lambda site: None),
    **{f"kill-{load.kind}": partial(_measure, load, _kill) for load in (PLAIN, ASYNC, BULK, LIMITED)},
    **{f"two-kills-{load.kind}": partial(_measure, load, partial(_kill_twice, load)) for load in (PLAIN, ASYNC)},
    **{f"poison-{load.kind}": partial(_measure, load, partial(_run_next, "poison")) for load in (PLAIN, ASYNC)},
    "many-poison": _poison_many,
    "frozen": partial(_measure, PLAIN, partial(_run_next, "freeze")),
    "lost-runner": _lose_runner,
}
