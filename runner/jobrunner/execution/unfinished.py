"""Finds the signs, in a value that a handler has returned, that its work has failed or has not run yet."""

import asyncio
import concurrent.futures
import inspect
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set, ValuesView
from dataclasses import fields, is_dataclass
from itertools import starmap
from typing import Final

SCALARS: Final = frozenset({type(None), str, bytes, int, float, bool})
FUTURES: Final = (asyncio.Future, concurrent.futures.Future)
UNMATCHED: Final = "The handler returned this error instead of raising it, and not as the result of one item."


def raise_if_unfinished(value: object, known: Iterable[BaseException] = ()) -> None:
    """Raise TypeError if the value holds work that has not run, and else the first error in it that is not `known`."""
    ignored = {id(error) for error in known}
    for error in _errors(value):
        if id(error) not in ignored:
            if UNMATCHED not in getattr(error, "__notes__", ()):  # a handler may return the same object again
                error.add_note(UNMATCHED)
            raise error


def errors_in(results: Sequence[object]) -> list[BaseException | None]:
    """Return the first error that each result is or holds. Raises TypeError if any holds work that has not run."""
    if SCALARS.issuperset(map(type, results)):
        return [None] * len(results)
    _errors(results)  # closes all coroutines, not only those of the first result
    return [next(iter(_errors(result)), None) for result in results]


def _errors(value: object) -> list[BaseException]:
    parts = list(_parts(value))
    pending = [what for part in parts if (what := _pending_work(part))]
    if pending:
        for part in filter(inspect.iscoroutine, parts):
            if inspect.getcoroutinestate(part) == inspect.CORO_CREATED:
                part.close()  # or Python would warn as well
        raise TypeError(f"the handler returned {pending[0]}")
    return [error for part in parts if (error := _error(part)) is not None]


def _parts(value: object) -> Iterator[object]:
    """Yield the objects inside containers and dataclasses, in order, and without consuming any iterator."""
    waiting = deque([value])
    seen = set()
    while waiting:
        part = waiting.popleft()
        if type(part) in SCALARS or id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, Mapping):
            waiting += part.values()
        elif isinstance(part, list | tuple | deque | Set | ValuesView):
            waiting += part
        elif is_dataclass(part) and not isinstance(part, type | BaseException):
            waiting += [getattr(part, field.name, None) for field in fields(part)]
        else:
            yield part


def _pending_work(part: object) -> str | None:
    if inspect.isgenerator(part) or inspect.isasyncgen(part):
        return "a generator, so its code never ran: use return instead of yield"
    if isinstance(part, map | filter | starmap):
        return f"a lazy {type(part).__name__}, so its calls never ran: wrap it in list()"
    if inspect.iscoroutine(part) and inspect.getcoroutinestate(part) != inspect.CORO_CLOSED:
        return "a coroutine that it has not awaited: await it, for example with asyncio.gather()"
    if isinstance(part, FUTURES) and not part.done():
        return "a task or future that has not finished: wait for it"
    return None


def _error(part: object) -> BaseException | None:
    if isinstance(part, FUTURES):
        return asyncio.CancelledError("the task was cancelled") if part.cancelled() else part.exception()
    return part if isinstance(part, BaseException) else None
