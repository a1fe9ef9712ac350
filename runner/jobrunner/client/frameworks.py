"""What a producer needs from its frameworks. It adds no hooks, and loads only the `integrations` that are used."""

import sys
from collections.abc import Collection
from typing import Any

lazy from opentelemetry import propagate

lazy from jobrunner.integrations.django import version as django
lazy from jobrunner.integrations.sqlalchemy import transactions as sqlalchemy

__all__ = ["django", "sqlalchemy", "trace_keys", "with_trace"]


def with_trace(job: dict[str, Any]) -> dict[str, Any]:
    """Add the current trace and baggage to a new job's context, if the application uses OpenTelemetry."""
    carrier: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        propagate.inject(carrier)
    context = job.get("context") or {}
    return {**job, "context": {**carrier, **context}} if carrier and "traceparent" not in context else job


def trace_keys() -> Collection[str]:
    """Return the keys that `with_trace` may add."""
    return propagate.get_global_textmap().fields if "opentelemetry.trace" in sys.modules else ()
