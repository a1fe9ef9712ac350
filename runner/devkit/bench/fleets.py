"""The scenario `fleet`: many runners and an application, against a database with a synchronous standby.

At full size, most cases need about six cores. So they are stretched: round trips, commits and jobs take several times
as long, and rates are divided by the same factor. The runner's own timers cannot be stretched, so the cases that
depend most on those run in real time.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from statistics import median
from typing import Final

from figures import number, percentile
from fleetkit import COMMIT_SECONDS, INSERT, JOB_SECONDS, ROUND_TRIP_SECONDS, WORKERS, Fleet, Window, open_fleet
from hosting import statement_seconds
from kit import Bench
from machine import CORES
from queues import OURS, Queue, peers
from work import PLAIN

RUNNERS: Final = 16
FEW_RUNNERS: Final = 4
HEADROOM: Final = 10  # a limit that is never reached allows this many times what the fleet can do
SHORT_OF_CPU: Final = 0.85  # of all cores
CPU: Final = f"of all {CORES} cores"
APPLICATION_PEERS: Final = ("graphile-worker", "pg-boss")


@dataclass(frozen=True, slots=True)
class Reading:
    """One figure of a case. Times and rates are as measured, and not converted back to full size."""

    measure: str
    value: float
    unit: str
    of: float | None = None
    limit: str = ""


@dataclass(frozen=True, slots=True)
class Case:
    """One row of the comparison. The first of its readings is the main result."""

    measure: Callable[[Fleet], Sequence[Reading]]
    is_stretched: bool = True
    has_peers: bool = False


def fleet(bench: Bench) -> None:
    """Run each case for one system after the other, with a new database and new runners."""
    cases = {name: case for name, case in CASES.items() if name in bench.options.workloads} or CASES
    stretches = {name: bench.options.stretch if case.is_stretched else 1 for name, case in cases.items()}
    for stretch in dict.fromkeys(stretches.values()):
        _report_setting(bench, stretch)
    columns: dict[str, dict[str, str]] = {}
    for name, case in cases.items():
        title = f"{name} ({_scale(stretches[name])})"
        for system, queue in _systems(bench, case).items():
            with open_fleet(bench, queue, stretches[name]) as each:
                readings = case.measure(each)
            _report(bench, f"{title}, {system}", readings)
            main = readings[0]
            cell = f"{main.value / main.of:.2f}" if main.of else f"{number(main.value)} {main.unit}"
            columns.setdefault(system, {})[title] = cell
    rows = [[title, *(column.get(title, "") for column in columns.values())] for title in columns[OURS.name]]
    bench.table(["Case", *columns], rows)


def _scale(stretch: float) -> str:
    return "real time" if stretch == 1 else f"stretched {stretch:g} times"


def _report_setting(bench: Bench, stretch: float) -> None:
    """Report what a round trip and a commit really take, beside what they should."""
    with open_fleet(bench, OURS, stretch) as each:
        round_trip = statement_seconds(each.distant_dsn, times=20)
        commit = statement_seconds(each.dsn, INSERT, times=20)
    for what, seconds, full_size in (
        ("round trip", round_trip, ROUND_TRIP_SECONDS),
        ("commit", commit, COMMIT_SECONDS),
    ):
        bench.report("fleet", f"{_scale(stretch)}: a {what}", seconds * 1000, "ms", full_size * 1000, "full size")


def _systems(bench: Bench, case: Case) -> dict[str, Queue]:
    ours = replace(OURS, work=PLAIN) if case.has_peers else OURS
    systems = {OURS.name: ours} | {commit: replace(ours, commit=commit) for commit in bench.options.against}
    for peer in peers(bench) if case.has_peers else []:
        if peer.name == "pg-boss":  # its driver leaves out the notifications for the workload of this name
            systems["pg-boss, polling"] = replace(peer, work=replace(PLAIN, name="enqueue"))
        if peer.name in APPLICATION_PEERS:
            systems[f"{peer.name}, notifying"] = replace(peer, work=PLAIN)
    return systems


def _report(bench: Bench, what: str, readings: Sequence[Reading]) -> None:
    for each in readings:
        bench.report("fleet", f"{what}: {each.measure}", each.value, each.unit, each.of, each.limit)
        if each.measure == CPU and each.value > 100 * SHORT_OF_CPU:
            print(f"bench: {what}: the machine was short of CPU, which distorts the figures", file=sys.stderr)


def _runners(fleet: Fleet, count: int) -> int:
    return 2 if fleet.bench.quick else count


def _application(fleet: Fleet) -> list[Reading]:
    """A few runners easily keep up with the application's jobs."""
    fleet.add_idle_runners(_runners(fleet, FEW_RUNNERS))
    return _compare_transactions(fleet, 300)


def _application_beside_batches(fleet: Fleet) -> list[Reading]:
    """The application's jobs have a runner of their own, and nothing to do with the batches."""
    fleet.add_idle_runners(1)
    fleet.add_busy_runners(_runners(fleet, RUNNERS), "sleeps", {}, batches=True)
    return _compare_transactions(fleet, 20)


def _compare_transactions(fleet: Fleet, rate: int) -> list[Reading]:
    """Time a transaction that enqueues against one that makes a second insert instead."""
    plain = [seconds for _, seconds in fleet.run_application(fleet.transaction(INSERT), rate, fleet.warm_up_seconds)]
    window, enqueuing = fleet.watch_application(fleet.transaction(fleet.queue.enqueue()), rate, fleet.seconds)
    if not (plain and enqueuing):
        raise SystemExit("bench: the application committed nothing; use a lower --stretch, or more --minutes")
    return [
        Reading("transaction, p50", median(enqueuing) * 1000, "ms", median(plain) * 1000, "without an enqueue"),
        Reading("commits", len(enqueuing) / window.seconds, "per s", rate / fleet.stretch, "the rate asked for"),
        *_waits(fleet, window),
        _cpu(window),
    ]


def _stream(fleet: Fleet, runners: int, rate: int, seconds: int) -> tuple[Window, list[Reading]]:
    """Enqueue no-op jobs at random times, each in its own transaction."""
    fleet.add_idle_runners(_runners(fleet, runners))
    window, _ = fleet.watch_application(f"{fleet.queue.enqueue()};\n", rate, seconds)
    return window, _waits(fleet, window)


def _idle_runners(fleet: Fleet) -> list[Reading]:
    window, waits = _stream(fleet, RUNNERS, 50, fleet.seconds)
    return [*_calls_per_job(fleet, window), *waits, _cpu(window)]


def _start_times(fleet: Fleet, rate: int, windows: int) -> list[Reading]:
    window, waits = _stream(fleet, FEW_RUNNERS, rate, windows * fleet.seconds)
    return [*waits, _cpu(window)]


def _max_running(fleet: Fleet) -> list[Reading]:
    return _capacity(fleet, "sleeps", {"max_running": HEADROOM * RUNNERS * WORKERS})


def _max_rate(fleet: Fleet) -> list[Reading]:
    rate = HEADROOM * RUNNERS * WORKERS / (JOB_SECONDS * fleet.stretch)
    return _capacity(fleet, "sleeps", {"max_rate": f"{rate:.0f}/s"})


def _batch_finish(fleet: Fleet) -> list[Reading]:
    return _capacity(fleet, "sleeps_and_finishes", {}, batches=True)


def _capacity(fleet: Fleet, kind: str, settings: Mapping[str, object], *, batches: bool = False) -> list[Reading]:
    """Measure how many workers are in a handler's sleep, on average, while there is a backlog."""
    runners = _runners(fleet, RUNNERS)
    fleet.add_busy_runners(runners, kind, settings, batches=batches)
    window = fleet.watch(fleet.seconds)
    slept = sum(
        max(0.0, min(began + seconds, window.ended) - max(began, window.began))
        for seconds, began in fleet.bench.starts()
    )
    busy = Reading("busy workers", slept / window.seconds, "workers", runners * WORKERS, "all workers")
    return [busy, *_calls_per_job(fleet, window), _cpu(window)]


def _calls_per_job(fleet: Fleet, window: Window) -> list[Reading]:
    jobs = sum(began in window for _, began in fleet.bench.starts())
    if not jobs:
        raise SystemExit("bench: the fleet started no job")
    return [
        Reading("claims", window.claims / jobs, "per job"),
        Reading("run_schedules", window.schedule_runs / jobs, "per job"),
    ]


def _waits(fleet: Fleet, window: Window) -> list[Reading]:
    """Return the time from enqueue to start of the window's jobs. It includes the enqueue's own commit."""
    waits = [began - enqueued for enqueued, began in fleet.bench.starts() if enqueued in window]
    if not waits:
        raise SystemExit("bench: the application enqueued no job; use more --minutes")
    return [Reading(f"enqueue to start, p{percent}", percentile(waits, percent) * 1000, "ms") for percent in (50, 99)]


def _cpu(window: Window) -> Reading:
    return Reading(CPU, window.busy * 100, "%")


CASES: Final = {
    "application": Case(_application, has_peers=True),
    "application-beside-batches": Case(_application_beside_batches),
    "idle-runners": Case(_idle_runners, is_stretched=False),
    "max-running": Case(_max_running),
    "max-rate": Case(_max_rate),
    "batch-finish": Case(_batch_finish),
    "start-at-5": Case(partial(_start_times, rate=5, windows=2), is_stretched=False),
    "start-at-50": Case(partial(_start_times, rate=50, windows=1), is_stretched=False),
}
