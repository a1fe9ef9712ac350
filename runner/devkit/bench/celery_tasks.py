"""The scenario celery: the same no-op Celery tasks on our runner, and on Celery's worker with Redis."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from typing import Final

from figures import ratio_spread, spread
from kit import Bench
from queues import DRIVERS, interpreter, label, peers
from supervised import steady_rate

DRIVER: Final = str(DRIVERS / "same_tasks.py")
PROCESSES: Final = 2


def celery(bench: Bench) -> None:
    """Drain the tasks with two processes that each run one at a time, with and without `acks_late`."""
    tasks = 300 if bench.quick else 4_000
    peer = next((each for each in peers(bench, on_redis=True) if each.name == "celery"), None)
    rows = []
    for title, acks_late in (("with acks_late", "yes"), ("without acks_late", "")):
        systems = {"ours": partial(_on_runner, bench, tasks, acks_late)}
        if peer:
            systems["theirs"] = partial(_on_redis, bench, tasks, acks_late, interpreter(peer))
        rates = bench.alternate(systems)
        theirs = rates.get("theirs")
        bench.report("celery", f"{tasks:,} no-op tasks {title}", rates["ours"], "tasks/s", theirs, "Celery on Redis")
        rows.append(
            [title, spread(rates["ours"]), spread(theirs) if theirs else "", ratio_spread(rates["ours"], theirs)]
        )
    bench.table(["Tasks per second", "mdm jobs", label(bench, peer) if peer else "Celery", "Ratio"], rows)


def _on_runner(bench: Bench, tasks: int, acks_late: str) -> float:
    with bench.database() as dsn:
        environ = _send(bench, sys.executable, dsn, tasks, acks_late) | {"PYTHONPATH": str(DRIVERS)}
        with bench.runner(dsn, f"--processes={PROCESSES}", kinds="task", handlers="same_tasks", environ=environ):
            return steady_rate(bench, tasks)


def _on_redis(bench: Bench, tasks: int, acks_late: str, python: str) -> float:
    with bench.redis() as url:
        environ = _send(bench, python, url, tasks, acks_late)
        with bench.process([python, DRIVER, "worker", str(PROCESSES)], environ):
            return steady_rate(bench, tasks)


def _send(bench: Bench, python: str, where: str, tasks: int, acks_late: str) -> dict[str, str]:
    """Send the tasks, and return the environment for their worker."""
    environ = {"BENCH_DSN": where, "BENCH_ACKS_LATE": acks_late}
    subprocess.run([python, DRIVER, "send", str(tasks)], env=os.environ | environ, check=True)
    bench.forget()
    return environ
