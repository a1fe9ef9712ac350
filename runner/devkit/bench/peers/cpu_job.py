"""A CPU-bound job, for this system and for Celery. Its record holds its start and its end."""

from __future__ import annotations

import os
from time import thread_time, time
from typing import Final

from records import Records

CPU_SECONDS: Final = float(os.environ["BENCH_CPU_SECONDS"])  # 0 means a fixed amount of work

_records = Records()


def compute(*_: object) -> None:
    started_at = time()
    if CPU_SECONDS:
        deadline = thread_time() + CPU_SECONDS
        while thread_time() < deadline:
            _work(500)
    else:
        _work(400_000)
    _records.add(started_at)


def _work(steps: int) -> int:
    return sum(number * number % 7 for number in range(steps))


HANDLERS: Final = {"noop": compute}
