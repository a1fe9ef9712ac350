"""OpenTelemetry spans around handlers, if its API is installed (extra `otel`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from jobrunner.execution.outcome import Outcome, Verdict
from jobrunner.job import ClaimedRow

try:
    from opentelemetry import context, propagate, trace
except ImportError:
    INSTALLED = False
else:
    INSTALLED = True


def tracing() -> bool:
    """Return whether spans are collected. The check is slow, so a runner makes it once."""
    return INSTALLED and not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


@contextmanager
def job_span(row: ClaimedRow) -> Iterator[Callable[[Outcome], None]]:
    """Open a span below the `traceparent` in the job's context, and yield the function that records the outcome."""
    with (
        _producer_context(row),
        trace.get_tracer("jobrunner").start_as_current_span(
            f"process {row.job_kind}",
            kind=trace.SpanKind.CONSUMER,
            attributes={
                "messaging.system": "mdm_jobs",
                "messaging.operation.name": "process",
                "messaging.operation.type": "process",
                "messaging.destination.name": row.job_kind,
                "messaging.message.id": str(row.id),
                "mdm_jobs.attempt": row.attempts,
            },
        ) as span,
    ):
        yield partial(_record, span)


@contextmanager
def _producer_context(row: ClaimedRow) -> Iterator[None]:
    """Make the producer's trace and baggage current. A job's context may be any JSON."""
    carrier = {}
    with suppress(ValueError, RecursionError):
        stored = json.loads(row.context or "{}")
        if isinstance(stored, dict):
            carrier = {key: value for key, value in stored.items() if isinstance(value, str)}
    token = context.attach(propagate.extract(carrier, context.Context()))
    try:
        yield
    finally:
        context.detach(token)


def _error_type(error: BaseException | None) -> str:
    if error is None:
        return "_OTHER"  # the fallback of the semantic conventions
    return f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")


def _record(span: trace.Span, outcome: Outcome) -> None:
    if outcome.verdict is Verdict.FAILED:
        span.set_status(trace.StatusCode.ERROR, outcome.text)
        span.set_attribute("error.type", _error_type(outcome.error))
        if outcome.traceback:
            span.add_event(
                "exception",
                {
                    "exception.type": _error_type(outcome.error),
                    "exception.message": outcome.text,
                    "exception.stacktrace": outcome.traceback,
                },
            )
