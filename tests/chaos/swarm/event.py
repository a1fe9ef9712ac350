"""An action or a fault: what the plan says about it, and what came of it."""

from dataclasses import dataclass, field
from functools import cached_property
from math import inf
from random import Random
from typing import Any, NamedTuple

from chaos.swarm.plan import Json


class Change(NamedTuple):
    """A new value for a setting of a kind or of the shared limit."""

    name: str
    setting: str
    value: Any


@dataclass
class Event:
    # From the plan. Each action or fault uses those that it needs.
    do: str
    at: float = 0  # seconds after the start
    seed: int = 0
    tenant: str | None = None
    kind: str = ""  # or the shared limit, where a function takes either
    seconds: float = 0
    commit_delay_seconds: float = 0
    rolls_back: bool = False
    jobs: list[Json] = field(default_factory=list)
    callback: Json = field(default_factory=dict)
    settings: Json = field(default_factory=dict)

    # From the run. The times are Unix times.
    job_id: int | None = None  # the job that an operator chose
    began: float = inf
    ended: float = inf
    result: Any = None
    error: Exception | None = None
    change: Change | None = None

    @cached_property
    def random(self) -> Random:
        """For the choices that the plan leaves open, such as which job to cancel."""
        return Random(self.seed)

    @property
    def has_committed(self) -> bool:
        """Whether it certainly has. After a lost connection, an event with an error may have committed too."""
        return not self.rolls_back and self.error is None
