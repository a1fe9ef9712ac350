"""A CPU-bound job, for this system and for Celery. It writes its record when it has finished."""

from __future__ import annotations

from typing import Final

from records import Records

_records = Records()


def compute(*_: object) -> None:
    sum(number * number % 7 for number in range(400_000))
    _records.add(0)


HANDLERS: Final = {"noop": compute}
