"""Selects the kinds that a runner serves: by name, pattern and queue."""

from collections.abc import Iterable, Mapping
from typing import Final
lazy from fnmatch import fnmatchcase

from jobrunner.errors import UsageError
from jobrunner.model.job import Handler, traits_of

DEFAULT_QUEUE: Final = "default"


def choose(
    handlers: Mapping[str, Handler], kinds: Iterable[str], queues: Iterable[str] = (), except_kinds: Iterable[str] = ()
) -> dict[str, Handler]:
    """Return the handlers that match `kinds` or are in `queues`, or all if both are empty, minus `except_kinds`.

    Raises UsageError for a name, pattern or queue without a handler, and when nothing is left.
    """
    queues = set(queues)
    undeclared = _for_undeclared(handlers, queues)
    handlers = {**handlers, **undeclared}
    wanted = _matching(handlers, kinds)
    in_queues = _in_queues(handlers, queues) + list(undeclared)
    wanted += in_queues + _joining(handlers, wanted, in_queues)
    excluded = set(_matching(handlers, except_kinds))
    chosen = {kind: handlers[kind] for kind in wanted or handlers if kind not in excluded}
    if excluded and not chosen:
        raise UsageError("--except-kinds excludes every selected kind: exclude fewer")
    return chosen


def queue_of(handler: Handler) -> str:
    """Return the label by which `--queues` selects the handler."""
    return traits_of(handler).kind_queue or DEFAULT_QUEUE


def _for_undeclared(handlers: Mapping[str, Handler], queues: set[str]) -> dict[str, Handler]:
    """Ask the handlers that have `serve_queues` to serve the queues that no handler is in."""
    missing = sorted(queues - set(map(queue_of, handlers.values())))
    found: dict[str, Handler] = {}
    for handler in handlers.values() if missing else ():
        if serve := traits_of(handler).serve_queues:
            found |= serve(handler, missing)
    return found


def _joining(handlers: Mapping[str, Handler], named: Iterable[str], in_queues: Iterable[str]) -> list[str]:
    """Return the kinds that come with the selected ones, whatever their own queue."""
    traits = {kind: traits_of(handler) for kind, handler in handlers.items()}
    by_queue = {traits[kind].lifecycle for kind in in_queues}
    served = by_queue | {traits[kind].lifecycle for kind in named}
    return [
        kind
        for kind, each in traits.items()
        if (each.joins_any_queue and each.lifecycle in by_queue) or (each.joins_any_kind and each.lifecycle in served)
    ]


def _matching(handlers: Mapping[str, Handler], patterns: Iterable[str]) -> list[str]:
    matches = {pattern: [kind for kind in handlers if fnmatchcase(kind, pattern)] for pattern in patterns}
    if missing := [pattern for pattern, kinds in matches.items() if not kinds]:
        raise UsageError(
            f"no handler for kind {', '.join(missing)}: there are handlers for {', '.join(sorted(handlers))}"
            " (--handlers MODULE adds more)"
        )
    return [kind for kinds in matches.values() for kind in kinds]


def _in_queues(handlers: Mapping[str, Handler], queues: Iterable[str]) -> list[str]:
    wanted = set(queues)
    queue_by_kind = {kind: queue_of(handler) for kind, handler in handlers.items()}
    known = set(queue_by_kind.values())
    if missing := wanted - known:
        raise UsageError(f"no handler in queue {', '.join(sorted(missing))}: the queues are {', '.join(sorted(known))}")
    return [kind for kind, queue in queue_by_kind.items() if queue in wanted]
