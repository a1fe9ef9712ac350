"""Waits: what a handler asks for with `ctx.wait` and `ctx.sleep`, and what it gets back. sql/waits has the rules."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final

from jobrunner.context import Signal
from jobrunner.errors import BAD_ARGUMENT, NOT_ALLOWED, UNKNOWN_KIND, PermanentError, WaitFailed, WaitOutcome
from jobrunner.execution.steps import check_name
from jobrunner.payload.encoding import dump
from jobrunner.settings import interval_text

UNAWAITED: Final = "a wait was never awaited: write `await ctx.wait(...)` or `await ctx.sleep(...)` in an async handler"
SAME_PATH: Final = "let writes and waits depend only on the payload, steps and earlier waits, or write after the wait"
# The SQLSTATEs with which mdm.wait_for_jobs refuses its arguments; 22 is a value that the server cannot read.
REFUSALS: Final = (UNKNOWN_KIND, BAD_ARGUMENT, NOT_ALLOWED, "22")

# A token of a `Writes`, and how many of its statements this task or thread has recorded, or inherited at its start.
RECORDED: Final[ContextVar[tuple[object, int]]] = ContextVar("recorded", default=(None, 0))

# By name, the outcomes of the waits that earlier runs have begun, as JSON. None is a wait that a replay repeats.
SavedWaits = Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class Wait:
    """One call of `ctx.wait` or `ctx.sleep`. Its items are the elements for mdm.wait_for_jobs."""

    name: str
    items: list[Mapping[str, Any]]
    timeout: str | None = None
    is_list: bool = False

    @classmethod
    def of(cls, name: str, awaited: object, timeout: object) -> Wait:
        """Raises TypeError or ValueError for an invalid argument."""
        is_list = isinstance(awaited, Iterable) and not isinstance(awaited, Mapping | str)
        items = [_item(each) for each in (awaited if is_list else [awaited])]  # type: ignore[attr-defined]
        return cls(check_name(name, "wait"), items, interval_text("timeout", timeout), is_list)

    @classmethod
    def sleep(cls, name: str, duration: object) -> Wait:
        if duration is None:
            raise TypeError('sleep() needs a name and a duration: ctx.sleep("embargo", "1h")')
        return cls(check_name(name, "wait"), [{"sleep": interval_text("duration", duration)}])

    def result(self, saved: list[dict[str, Any]]) -> Any:
        """Return what the call returns. Raises WaitFailed unless every outcome is done."""
        outcomes = [WaitOutcome(*map(each.get, WaitOutcome._fields)) for each in saved]  # type: ignore[arg-type]
        if any(each.status != "done" for each in outcomes):
            raise WaitFailed(self.name, outcomes)
        if self.is_list:
            return [each.result for each in outcomes]
        if len(outcomes) != 1:
            raise PermanentError(f"wait {self.name!r} was for a list in an earlier run: give the new wait another name")
        return outcomes[0].result


def _item(awaited: object) -> Mapping[str, Any]:
    if isinstance(awaited, Signal):
        return {"signal": awaited.key}
    if isinstance(awaited, Mapping) and "job_kind" in awaited:
        return awaited
    raise TypeError(
        f"wait() takes a job from `new`, a Signal or a list of those, got {type(awaited).__name__}: "
        'write ctx.wait("load", load.new(name))'
    )


@dataclass(slots=True)
class Waits:
    """The waits of one run.

    Attributes:
        committed: How many recorded statements have committed with each wait of the earlier runs, if any.
        saved: None until they have been read.
        new: Those that this run begins. All but the last are empty, and so have returned at once. They are saved all
            the same, so that a later run cannot find something to wait for there.
    """

    committed: dict[str, int]
    saved: SavedWaits | None = None
    new: list[Wait] = field(default_factory=list)
    unawaited: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)  # concurrent waits go in the same order in every run
    _names: set[str] = field(default_factory=set)

    def use(self, name: str) -> None:
        """A repeated name would return the first outcome at once, and a loop around it would never end."""
        if name in self._names:
            raise PermanentError(f'wait {name!r} is used twice: give each wait its own name, such as f"{name}-{{n}}"')
        self._names.add(name)

    def outcomes(self, wait: Wait) -> list[dict[str, Any]] | None:
        """Return the outcomes of a wait. None means that the run has to end here."""
        text = (self.saved or {}).get(wait.name)
        if text is not None:
            return list(json.loads(text))
        self.new.append(wait)
        return None if wait.items else []

    def refuse_more(self, name: str, statements: int) -> None:
        """The statements before a wait that has committed some are dropped, so none of them may be new."""
        if statements > (committed := self.committed[name]):
            raise PermanentError(
                f"{statements} statements were recorded before wait {name!r}, and at first {committed}: {SAME_PATH}"
            )

    def refuse_skipped(self) -> None:
        """Statements that are still recorded could be those that a skipped wait has committed."""
        if skipped := self.committed.keys() - self._names:
            raise PermanentError(f"this run has skipped wait {min(skipped)!r}, which has committed writes: {SAME_PATH}")

    def encode_new(self) -> str:
        """Return the JSON array of the calls that suspend the job."""
        return dump([{"name": each.name, "jobs": each.items, "timeout": each.timeout} for each in self.new])
