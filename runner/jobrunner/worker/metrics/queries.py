"""The gauges of an exporter."""

from typing import NamedTuple

from jobrunner.db.call import Call, function_call


class Gauge(NamedTuple):
    """One value of mdm.job_metrics; job_kind is None for a value that belongs to no kind."""

    metric: str
    tenant_id: str | None
    job_kind: str | None
    value: float


def job_metrics() -> Call[list[Gauge]]:
    """Read the gauges."""
    return function_call(
        "job_metrics",
        lambda rows: [Gauge._make(row) for row in rows],
        "metric, tenant_id::text, job_kind, value",
    )
