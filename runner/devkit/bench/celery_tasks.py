"""The scenario celery: the same no-op Celery tasks on our runner, and on Celery's worker with Redis."""

from dataclasses import replace
from typing import Final

from figures import mean_text, ratio_text
from kit import Bench
from queues import OURS, PEERS, is_usable, label
from slices import measure_in_turn
from work import Work

DRIVER: Final = "same_tasks.py"
PROCESSES: Final = 2  # as in the driver


def celery(bench: Bench) -> None:
    """Drain the tasks with two processes that each run one at a time, with and without `acks_late`."""
    usable = [peer for peer in PEERS if peer.name == "celery" and is_usable(bench, peer)]
    rows = []
    for name, acks_late in (("with acks_late", True), ("without acks_late", False)):
        work = Work(name, handler="task", module="same_tasks", jobs=600, acks_late=acks_late)
        ours = replace(OURS, work=work, processes=PROCESSES, producer=DRIVER)
        theirs = [replace(peer, work=work, driver=DRIVER) for peer in usable]
        results = measure_in_turn(bench, "celery", [ours, *theirs])
        rates = results[ours].rates
        on_redis = results[theirs[0]].rates if theirs else None
        bench.compare("celery", f"no-op tasks {name}", rates, "tasks/s", on_redis, "Celery on Redis")
        title = name.capitalize().replace("acks_late", "`acks_late`")
        rows.append([title, mean_text(rates), mean_text(on_redis) if on_redis else "", ratio_text(rates, on_redis)])
    bench.table(["Tasks per second", "mdm jobs", label(bench, usable[0]) if usable else "Celery", "Ratio"], rows)
