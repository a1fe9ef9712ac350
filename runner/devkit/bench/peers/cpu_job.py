"""A CPU-bound job, for this system and for Celery. Its record holds its start and its end."""

from __future__ import annotations

from time import time
from typing import Final

from records import Records

_records = Records()


def compute(*_: object) -> None:
    started_at = time()
    sum(number * number % 7 for number in range(400_000))
    _records.add(started_at)


HANDLERS: Final = {"noop": compute}
