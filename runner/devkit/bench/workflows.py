"""The scenario workflows: how fast jobs wait for each other, and what waits cost the jobs that have none."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from statistics import median
from time import sleep
from typing import Final

import psycopg
from figures import ratio_spread, spread
from kit import Bench
from open_waits import open_waits, plain_jobs
from pickups import SETTLE_SECONDS
from queues import DBOS, OURS, database, is_usable, label, load, trust_seconds, worker
from tables import settle, wait_until
from work import Work

KINDS: Final = ("increment", "chain", "fan_out", "clock", "resume")
TIMEOUT_SECONDS: Final = 120
# The seconds from each child's completion, before its commit, until its parent's handler started.
HANDOVERS: Final = """
    select s.value::float - date_part('epoch', c.completed_at)
    from mdm.aa_job_wait_item i
    join mdm.aa_job c on c.id = i.child_id
    join mdm.aa_job_step s on s.job_id = i.job_id and s.name = 'result'"""
# Only queued children can run on any worker, as ours do. The others stay in their parent's process.
DBOS_WAYS: Final = {
    "queued": "child workflows on a queue",
    "in-process": "child workflows in process",
    "steps": "steps",
}


def workflows(bench: Bench) -> None:
    """Run the parts that were asked for, or all."""
    for name, part in PARTS.items():
        if name in (bench.options.workloads or PARTS):
            part(bench)


def _resume(bench: Bench) -> None:
    """One parent at a time. The longer time adds the completer's delay, and the parent's read of the result."""
    count = 10 if bench.quick else 100
    ours = _resume_seconds(bench, count)
    earlier = {commit: _resume_seconds(bench, count, commit) for commit in bench.options.against}
    for span, seconds in ours.items():
        for commit in earlier or [""]:
            of = earlier[commit][span] if commit else ()
            bench.times("workflows", f"{count} waits, {span}", seconds, 50, 99, of=of, limit=commit)


def _resume_seconds(bench: Bench, count: int, commit: str = "") -> dict[str, list[float]]:
    with bench.database(commit) as dsn, psycopg.connect(dsn, autocommit=True) as conn, _runner(bench, dsn, commit):
        sleep(0 if bench.quick else SETTLE_SECONDS + trust_seconds(bench, OURS))
        for finished in range(count):
            conn.execute("select mdm.enqueue_job('resume')")
            wait_until(lambda finished=finished: bench.started() > finished, 30, "the end of a wait")  # type: ignore[misc]
        seconds = [resumed - returned for returned, resumed in bench.starts()]
        wait_until(lambda: conn.execute(HANDOVERS).rowcount == count, 30, "the last parent's completion")
        handovers = [row[0] for row in conn.execute(HANDOVERS)]
    return {
        "from the child's completion to the parent's start": handovers,
        "from the child's return to its result in the parent": seconds,
    }


def _chains(bench: Bench) -> None:
    ours = Work(handler="chain", jobs=20 if bench.quick else 500, children=10)
    theirs = replace(ours, jobs=min(ours.jobs, 32))
    _compare(bench, ours, [replace(theirs, children_run=way) for way in DBOS_WAYS])


def _fan_out(bench: Bench) -> None:
    ours = Work(handler="fan_out", jobs=1, children=200 if bench.quick else 10_000)
    theirs = replace(ours, children=min(ours.children, 500))
    _compare(bench, ours, [replace(theirs, children_run=way) for way in ("queued", "in-process")])


def _compare(bench: Bench, ours: Work, theirs: list[Work]) -> None:
    """DBOS gets less work, so that a round takes seconds."""
    systems = {"": partial(_on_runner, bench, ours)}
    for commit in bench.options.against:
        systems[f"{commit}, {_size(ours)}"] = partial(_on_runner, bench, ours, commit)
    if is_usable(bench, DBOS):
        for work in theirs:
            title = f"{label(bench, DBOS)}, {DBOS_WAYS[work.children_run]}, {_size(work)}"
            systems[title] = partial(_on_dbos, bench, work)
    rates = bench.alternate(systems)
    our_rates = rates.pop("")
    bench.report("workflows", _size(ours), our_rates, "children/s")
    rows = [[f"mdm jobs, {_size(ours)}", spread(our_rates), ""]]
    for title, their_rates in rates.items():
        bench.report("workflows", title, their_rates, "children/s")
        bench.report("workflows", f"{_size(ours)}: ours", median(our_rates), "children/s", their_rates, title)
        rows.append([title, spread(their_rates), ratio_spread(our_rates, their_rates)])
    bench.table(["System", "Children per second", "mdm jobs against it"], rows)


def _size(work: Work) -> str:
    return f"{work.jobs:,} chains of {work.children}" if work.handler == "chain" else f"a fan-out of {work.children:,}"


def _on_runner(bench: Bench, work: Work, commit: str = "") -> float:
    with bench.database(commit) as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute("select mdm.set_job_kind(%s)", (work.handler,))
        conn.execute(
            "select mdm.enqueue_job(%s, jsonb_build_object('children', %s::int)) from generate_series(1, %s)",
            (work.handler, work.children, work.jobs),
        )
        settle(conn)
        with _runner(bench, dsn, commit):
            return _children_per_second(bench, work)


def _on_dbos(bench: Bench, work: Work) -> float:
    peer = replace(DBOS, work=work)
    with database(bench, peer) as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        load(peer, dsn, work.jobs)
        settle(conn)
        with worker(bench, peer, dsn):
            return _children_per_second(bench, work)


def _runner(bench: Bench, dsn: str, commit: str = "") -> AbstractContextManager[object]:
    with psycopg.connect(dsn) as conn:
        conn.execute("select mdm.set_job_kind(k) from unnest(%s::text[]) k", (list(KINDS),))
    return bench.runner(dsn, "--concurrency=16", kinds=",".join(KINDS), handlers="workflowhandlers", commit=commit)


def _children_per_second(bench: Bench, work: Work) -> float:
    """Measure from the first parent's start until the last has its results. A wrong total ends the run."""

    def totals() -> list[float]:
        sleep(0.1)  # leave the CPU to the jobs
        return [total for total, _ in bench.starts() if total]

    wait_until(lambda: len(totals()) >= work.jobs, TIMEOUT_SECONDS, f"the end of {_size(work)}")
    if totals() != [work.children] * work.jobs:
        raise SystemExit(f"bench: {_size(work)} did not return each child's result once")
    times = [at for _, at in bench.starts()]
    return work.jobs * work.children / (max(times) - min(times))


PARTS: Final[Mapping[str, Callable[[Bench], None]]] = {
    "resume": _resume,
    "chains": _chains,
    "fan-out": _fan_out,
    "open-waits": open_waits,
    "no-waits": plain_jobs,
}
