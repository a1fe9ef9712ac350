"""The option --cap: limits of this runner for the jobs per second of a kind."""

import logging
from collections.abc import Container, Iterable

from jobrunner.cli import common
from jobrunner.errors import UsageError
from jobrunner.process.logs import event
from jobrunner.util.durations import parse_duration
from jobrunner.worker.limits.local_rates import Cap


def read_caps(values: list[str] | None) -> dict[str, Cap]:
    """Parse --cap. Raises UsageError."""
    caps: dict[str, Cap] = {}
    for name in common.names(values, "--cap"):
        kind, _, limit = name.partition("=")
        rate, _, suffix = limit.partition("/")
        try:
            cap = _cap(float(rate), suffix)
        except ValueError, ArithmeticError:
            raise UsageError(
                f"--cap {name!r} is not valid: use kind=10, kind=10/m, or kind=10/20 for a burst of 20"
            ) from None
        if not kind or not 0 < cap.rps <= 1_000_000 or not 1 <= cap.burst <= 1_000_000:
            raise UsageError(f"--cap {name!r} is out of range: use up to 1000000 jobs per second, and bursts from 1")
        caps[kind] = cap
    return caps


def _cap(rate: float, suffix: str) -> Cap:
    """After the slash comes either a unit of time, as in Celery, or a burst."""
    if suffix[-1:].isalpha():
        period = parse_duration(f"1{suffix}" if suffix.strip().isalpha() else suffix)
        return _cap(rate / period.total_seconds(), "")
    return Cap(rate, int(suffix or max(1, rate)))


def warn_of_unused_caps(kinds: Iterable[str], known: Container[str]) -> None:
    """Log the capped kinds that have no handler, and so may be misspelled."""
    for kind in kinds:
        if kind not in known:
            event(logging.WARNING, "cap_of_no_handler", job_kind=kind, remedy="correct the kind in --cap")
