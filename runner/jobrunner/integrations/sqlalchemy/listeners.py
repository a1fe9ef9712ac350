"""Adds a listener without harm to an event that is being dispatched, in this thread or another.

SQLAlchemy keeps the listeners of an event in a deque, and a loop over a deque fails if that grows. No moment is safe:
`jobs.running` starts beside the application's threads, and eager mode may run its first job inside a listener. So the
deque is replaced first. A dispatch in progress goes on with the old one, which never changes again.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

lazy from sqlalchemy import event


class _Listeners(list[Any]):
    """Has the methods that SQLAlchemy calls on its deque, but may grow during a loop."""

    def appendleft(self, listener: Any) -> None:
        self.insert(0, listener)


def listen_to_class(cls: Any, name: str, listener: Callable[..., Any]) -> None:
    """Listen to an event of all instances, including those that exist."""
    with suppress(AttributeError):  # a later version may keep its listeners elsewhere
        _replace_deques(cls.dispatch, getattr(cls.dispatch, name))
    event.listen(cls, name, listener)


def listen_to_instance(instance: Any, name: str, listener: Callable[..., Any], *, once: bool = False) -> None:
    """Listen to an event of a session or connection that this thread is using."""
    with suppress(AttributeError):
        collection = getattr(instance.dispatch, name)
        own = getattr(collection, "local", collection)  # a connection's are joined with those of its engine
        if own.listeners:
            own.listeners = deque(own.listeners)
    event.listen(instance, name, listener, once=once)


def _replace_deques(dispatch: Any, of_classes: Any) -> None:
    """Each class has a deque. Its instances share one reference to that, unless they have listeners of their own."""
    shared = dispatch._empty_listener_reg
    with_own = cast("Any", event).registry._collection_to_key
    by_class = of_classes._clslevel
    old = {cls: each for cls in _keys(by_class) if isinstance(each := by_class[cls], deque)}
    new = {id(each): _Listeners(each) for each in old.values()}
    by_class.update({cls: new[id(each)] for cls, each in old.items()})
    holders = [shared[cls].get(of_classes.name) for cls in _keys(shared)] + [each() for each in with_own.copy()]
    for holder in holders:
        if (key := id(getattr(holder, "parent_listeners", None))) in new:
            holder.parent_listeners = new[key]


def _keys(weak_dictionary: Any) -> list[Any]:
    """Another thread may add a key at any time, which a plain loop would not survive."""
    return [key for each in weak_dictionary.keyrefs() if (key := each()) is not None]
