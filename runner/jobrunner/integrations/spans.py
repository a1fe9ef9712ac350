"""Spans of OpenTelemetry around handlers, where its API is installed (extra `otel`)."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from jobrunner.handler.outcome import Outcome, Verdict
from jobrunner.job import ClaimedRow

try:
    from opentelemetry import propagate, trace
except ImportError:
    INSTALLED = False
else:
    INSTALLED = True

TRACEPARENT: Final = re.compile(r'"traceparent": ?"([0-9a-f-]+)"')


def tracing() -> bool:
    """Return whether somebody collects spans. A worker asks once: asking is slow."""
    return INSTALLED and not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


@contextmanager
def job_span(row: ClaimedRow) -> Iterator[Callable[[Outcome], None]]:
    """Open a span below the `traceparent` in the job's context, and yield the function that records the outcome."""
    parent = TRACEPARENT.search(row.context or "")
    with trace.get_tracer("jobrunner").start_as_current_span(
        f"process {row.job_kind}",
        context=propagate.extract({"traceparent": parent[1]} if parent else {}),
        kind=trace.SpanKind.CONSUMER,
        attributes={
            "messaging.system": "mdm_jobs",
            "messaging.operation.type": "process",
            "messaging.destination.name": row.job_kind,
            "messaging.message.id": str(row.id),
            "mdm_jobs.attempt": row.attempts,
        },
    ) as span:
        yield partial(_record, span)


def _record(span: trace.Span, outcome: Outcome) -> None:
    if outcome.verdict is Verdict.FAILED:
        span.set_status(trace.StatusCode.ERROR, outcome.text)
        if outcome.traceback:
            span.add_event("exception", {"exception.message": outcome.text, "exception.stacktrace": outcome.traceback})
