"""Remembers the kinds whose jobs crash their process, so that a new child serves the other kinds first."""

from __future__ import annotations

from collections.abc import Set
from math import inf
from time import monotonic
from typing import Final

REMEMBERED_SECONDS: Final = 600.0


class CrashingKinds:
    """Shared by the slots of one database."""

    def __init__(self) -> None:
        self._blamed_at: dict[str, float] = {}

    def after_crash(self, interrupted: Set[str], blamed: Set[str]) -> frozenset[str]:
        """Note a crash, and return those of the interrupted kinds that have recently been blamed for one."""
        now = monotonic()
        self._blamed_at.update(dict.fromkeys(blamed, now))
        return frozenset(kind for kind in interrupted if now - self._blamed_at.get(kind, -inf) < REMEMBERED_SECONDS)
