"""OpenTelemetry spans around handlers, if the application uses it (extra `otel`)."""

import json
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from typing import Protocol

lazy from opentelemetry import context, propagate, trace

from jobrunner.execution.outcome import Outcome, Verdict
from jobrunner.model.job import ClaimedRow
from jobrunner.process.logs import annotated, without_secrets


class Claim(Protocol):
    """Holds the row from which a job's log lines take their fields."""

    row: ClaimedRow


def tracing() -> bool:
    """Return whether spans are collected. The check is slow, so a runner makes it once."""
    is_chosen = "OTEL_PYTHON_TRACER_PROVIDER" in os.environ and find_spec("opentelemetry") is not None
    is_used = is_chosen or "opentelemetry.trace" in sys.modules
    return is_used and not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


@contextmanager
def job_span(job: Claim) -> Iterator[Callable[[Outcome], None]]:
    """Open a span below the producer's, and yield the function that records the outcome."""
    row = job.row
    with (
        _producer_context(row),
        trace.get_tracer("jobrunner").start_as_current_span(
            f"process {row.job_kind}",
            kind=trace.SpanKind.CONSUMER,
            attributes={**_attributes(row), "messaging.message.id": str(row.id), "mdm_jobs.attempt": row.attempts},
        ) as span,
    ):
        _note_trace(job, span.get_span_context())
        yield partial(_record, span, job)


@contextmanager
def call_span(call: Claim, jobs: Sequence[Claim]) -> Iterator[Callable[[Outcome], None]]:
    """Do the same for one call of a bulk handler. A span has only one parent, so this one links to its producers."""
    rows = [job.row for job in jobs]
    producers = [(job, trace.get_current_span(_extract(job.row)).get_span_context()) for job in jobs if job.row.context]
    linked = [(job, producer) for job, producer in producers if producer.is_valid]
    with trace.get_tracer("jobrunner").start_as_current_span(
        f"process {rows[0].job_kind}",
        context=context.Context(),
        kind=trace.SpanKind.CONSUMER,
        attributes={**_attributes(rows[0]), "messaging.batch.message_count": len(rows)},
        links=[trace.Link(producer, {"messaging.message.id": str(job.row.id)}) for job, producer in linked],
    ) as span:
        for each in (call, *jobs):
            _note_trace(each, span.get_span_context())
        for job, producer in linked:  # a job's own lines belong to the request that enqueued it
            _note_trace(job, producer)
        yield partial(_record, span, call)


def _note_trace(job: Claim, span: trace.SpanContext) -> None:
    """Put the trace's ID into the job's log lines, including those that another thread writes after the span."""
    if span.is_valid:
        job.row = annotated(job.row, trace_id=trace.format_trace_id(span.trace_id))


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


def _record(span: trace.Span, job: Claim, outcome: Outcome) -> None:
    if outcome.verdict is Verdict.FAILED:
        shown = without_secrets(job.row, error=outcome.text, traceback=outcome.traceback)
        span.set_status(trace.StatusCode.ERROR, shown["error"])
        span.set_attribute("error.type", _error_type(outcome.error))
        if outcome.traceback:
            span.add_event(
                "exception",
                {
                    "exception.type": _error_type(outcome.error),
                    "exception.message": shown["error"],
                    "exception.stacktrace": shown["traceback"],
                },
            )
