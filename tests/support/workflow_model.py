"""The rules of waits, without events or locks. Time is a counter."""

from dataclasses import dataclass, field
from itertools import count
from typing import Any

UNFINISHED = ("pending", "running")
REPLAYABLE = ("dlq", "failed")


@dataclass(eq=False)
class Node:
    """A job or a sent signal. It outlives its row, as the outcome that a parent keeps does."""

    id: int
    key: str | None = None
    status: str = "pending"
    result: Any = None
    ended_at: int | None = None
    waits: list[Wait] = field(default_factory=list)

    def last_wait(self, state: str) -> Wait | None:
        return self.waits[-1] if self.waits and self.waits[-1].state == state else None


@dataclass
class Wait:
    """`nodes` has the child or signal for each place in `items` that has one."""

    items: list[dict[str, str]]
    timeout: str | None
    state: str = "open"
    nodes: dict[int, Node] = field(default_factory=dict)
    timed_out_at: int | None = None
    outcomes: list[Any] | None = None

    @property
    def is_sleep(self) -> bool:
        return any("sleep" in item for item in self.items)


class Workflows:
    """The jobs and signals that are stored."""

    def __init__(self) -> None:
        self.jobs: dict[int, Node] = {}
        self.signals: dict[str, Node] = {}
        self.clock = count()

    def having(self, *statuses: str) -> list[Node]:
        return [job for job in self.jobs.values() if job.status in statuses]

    def due(self) -> list[Node]:
        return [job for job in self.having("pending") if not job.last_wait("open")]

    def end(self, job: Node, status: str, result: Any = None) -> None:
        job.status, job.result, job.ended_at = status, result, next(self.clock)

    def open(self, job: Node, wait: Wait, new_ids: list[int]) -> None:
        """Begin or repeat a wait. `new_ids` are those of its new children, in order."""
        for place, item in enumerate(wait.items):
            if "job_kind" in item and place not in wait.nodes:
                key = item.get("idempotency_key")
                shared = [each for each in self.jobs.values() if key and each.key == key]
                child = wait.nodes[place] = shared[0] if shared else Node(new_ids.pop(0), key)
                self.jobs[child.id] = child
        assert not new_ids
        wait.timed_out_at = None
        if wait.items:
            wait.state, job.status = "open", "pending"
        else:
            wait.state, wait.outcomes = "closed", []

    def send(self, key: str, value: Any) -> bool:
        if key in self.signals:
            return False
        self.signals[key] = Node(0, key, "done", value, next(self.clock))
        return True

    def outcome(self, wait: Wait, place: int) -> Any:
        """Return the result of an item, its status if it has none, or "open"."""
        node = wait.nodes.get(place) or self.signals.get(wait.items[place].get("signal", ""))
        if node is None or node.status in UNFINISHED:
            return "open" if wait.timed_out_at is None else None if wait.is_sleep else "timeout"
        if wait.timed_out_at is not None and (node.ended_at or 0) > wait.timed_out_at:
            return "timeout"
        return node.result if node.status == "done" else node.status

    def resolve(self) -> int:
        closed = 0
        for wait in filter(None, (job.last_wait("open") for job in self.jobs.values())):
            outcomes = [self.outcome(wait, place) for place in range(len(wait.items))]
            if "open" not in outcomes:
                wait.state, wait.outcomes = "closed", outcomes
                closed += 1
        return closed

    def cancel(self, job: Node) -> None:
        self.end(job, "failed")
        self.cancel_children(job)

    def cancel_children(self, job: Node) -> None:
        if wait := job.last_wait("open"):
            wait.state = "reset"
        for child in [node for wait in job.waits for node in wait.nodes.values()]:
            if child.key is None and child.id in self.jobs:
                (self.cancel if child.status in UNFINISHED else self.cancel_children)(child)

    def replay(self, job: Node) -> None:
        job.status, job.ended_at = "pending", None
        wait = job.last_wait("reset") or job.last_wait("closed")
        if not wait or (wait.outcomes is not None and not any(isinstance(each, str) for each in wait.outcomes)):
            return
        wait.state, wait.outcomes = "reset", None
        for place, child in list(wait.nodes.items()):
            if child.id in self.jobs and child.status in REPLAYABLE:
                self.replay(child)
            elif child.id not in self.jobs and child.status != "done":
                del wait.nodes[place]

    def discard(self, job: Node) -> None:
        self.cancel_children(job)
        del self.jobs[job.id]
        if job.status == "pending":
            job.status = "deleted"

    def purge_signals(self) -> None:
        for wait in [wait for job in self.jobs.values() for wait in job.waits]:
            for place, item in enumerate(wait.items):
                if item.get("signal") in self.signals:
                    wait.nodes.setdefault(place, self.signals[item["signal"]])
        self.signals.clear()
