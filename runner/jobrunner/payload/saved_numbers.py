"""Remembers the numbers that a run has got from steps and children, without naming their type.

A runner of 0.18.0 has each of them as text, and hands that on to other jobs. A workflow may have begun on such a
runner, or may continue on one. So both forms must pass as an argument, and must identify the same job in a list.
"""

import json
from collections.abc import Collection
from copy import copy
from dataclasses import dataclass, field, fields, is_dataclass
from decimal import Decimal
from itertools import chain
from operator import is_
from typing import Any

from jobrunner.job import CURRENT_RUN, Run
from jobrunner.payload.encoding import DICTS, dump
lazy from jobrunner.payload.places import Number


@dataclass(frozen=True, slots=True)
class SavedNumbers:
    """A Decimal is known by its identity, so that a computed one does not count. An integer key has only its value."""

    decimals: dict[int, Decimal] = field(default_factory=dict)
    keys: set[int] = field(default_factory=set)

    def as_text(self, value: Any) -> Any:
        """Return a copy of an argument with these Decimals and keys as text, or itself if it has none."""
        if id(value) in self.decimals:
            return str(value)
        if isinstance(value, DICTS):
            pairs = [(str(key) if type(key) is int and key in self.keys else key, each) for key, each in value.items()]
            pairs = self._all_as_text(pairs) or pairs
            is_same = all(map(is_, chain(*pairs), chain(*value.items()), strict=True))
            return value if is_same else dict(pairs)
        if type(value) in (list, tuple, set, frozenset) or hasattr(type(value), "_make"):
            members = self._all_as_text([*value])
            return value if members is None else getattr(type(value), "_make", type(value))(members)
        if is_dataclass(value) and not isinstance(value, type):
            changes = self._all_as_text([(each.name, getattr(value, each.name)) for each in fields(value)])
            if changes is not None:
                value = copy(value)  # not `replace`, which would run __post_init__ once more
                for name, each in changes:
                    object.__setattr__(value, name, each)
        return value

    def _all_as_text(self, members: list[Any]) -> list[Any] | None:
        changed = [*map(self.as_text, members)]
        return None if all(map(is_, changed, members, strict=True)) else changed

    def json_as_text(self, payloads: list[Any]) -> list[Any]:
        """Return payloads with text for each JSON number that could be one of these, also as a converted Decimal."""
        texts = {repr(float(each)): str(each) for each in [*self.decimals.values()] if each.is_finite()}
        found: list[Any] = json.loads(
            dump(payloads),
            parse_float=lambda text: texts.get(text) or float(text),
            parse_int=lambda text: text if int(text) in self.keys else int(text),
        )
        return found


def saved_numbers() -> SavedNumbers | None:
    """Return those of the current run, if it has any."""
    run = CURRENT_RUN.get()
    numbers: SavedNumbers | None = run._saved_numbers if run else None
    return numbers


def is_saved_key(value: Any) -> bool:
    """Return whether a value equals an integer key that the current run has got from a step or child."""
    numbers = saved_numbers()
    return numbers is not None and type(value) is int and value in numbers.keys


def remember(run: Run, numbers: list[Number], named_keys: Collection[object]) -> None:
    """Add restored numbers to those of a run, apart from the keys whose type `returns=` has named."""
    known = vars(run).setdefault("_saved_numbers", SavedNumbers())  # atomic, because steps may run in threads
    known.decimals.update({id(each): each for each in numbers if isinstance(each, Decimal)})
    known.keys.update({each for each in numbers if isinstance(each, int) and each not in named_keys})
