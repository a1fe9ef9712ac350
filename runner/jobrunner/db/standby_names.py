"""Reads the setting `synchronous_standby_names`, because the server tells only privileged logins who it waits for."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

COUNTED_LIST: Final = re.compile(r"\s*(?:(?:any|first)\s+)?(\d+)\s*\((.*)\)\s*", re.IGNORECASE | re.DOTALL | re.ASCII)
NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)', re.ASCII)


@dataclass(frozen=True, slots=True)
class StandbyNames:
    """How many standbys must confirm a commit, and which may."""

    required: int
    names: frozenset[str]  # in lower case: the server ignores the case even of quoted names

    def count_listed(self, application_names: Iterable[str]) -> int:
        """Count the replicas that may confirm a commit. Two with the same name both count."""
        return sum("*" in self.names or name.lower() in self.names for name in application_names)


def parse_standby_names(setting: str) -> StandbyNames:
    """Parse a value that the server has accepted: `ANY 2 (a, b)`, `FIRST 2 (a, b)`, `2 (a, b)`, or `a, b` for one."""
    counted = COUNTED_LIST.fullmatch(setting)
    required, listed = (int(counted[1]), counted[2]) if counted else (1, setting)
    names = (plain or quoted.replace('""', '"') for quoted, plain in NAME.findall(listed))
    return StandbyNames(required, frozenset(name.lower() for name in names))
