"""OpenTelemetry spans around handlers, if its API is installed (extra `otel`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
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
            attributes={**_attributes(row), "messaging.message.id": str(row.id), "mdm_jobs.attempt": row.attempts},
        ) as span,
    ):
        yield partial(_record, span)


@contextmanager
def call_span(rows: Sequence[ClaimedRow]) -> Iterator[Callable[[Outcome], None]]:
    """Do the same for one call of a bulk handler. A span has only one parent, so this one links to its producers."""
    producers = [(row, trace.get_current_span(_extract(row)).get_span_context()) for row in rows if row.context]
    with trace.get_tracer("jobrunner").start_as_current_span(
        f"process {rows[0].job_kind}",
        context=context.Context(),
        kind=trace.SpanKind.CONSUMER,
        attributes={**_attributes(rows[0]), "messaging.batch.message_count": len(rows)},
        links=[trace.Link(span, {"messaging.message.id": str(row.id)}) for row, span in producers if span.is_valid],
    ) as span:
        yield partial(_record, span)


def _attributes(row: ClaimedRow) -> dict[str, str]:
    return {
        "messaging.system": "mdm_jobs",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": row.job_kind,
    }


def _extract(row: ClaimedRow) -> context.Context:
    """Return the producer's trace and baggage. A job's context may be any JSON."""
    carrier = {}
    with suppress(ValueError, RecursionError):
        stored = json.loads(row.context or "{}")
        if isinstance(stored, dict):
            carrier = {key: value for key, value in stored.items() if isinstance(value, str)}
    return propagate.extract(carrier, context.Context())


@contextmanager
def _producer_context(row: ClaimedRow) -> Iterator[None]:
    token = context.attach(_extract(row))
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
