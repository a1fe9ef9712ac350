"""Prints jobs, for the commands `jobs`, `dlq` and `explain`."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import typer

from jobrunner.admin.formatting import duration
from jobrunner.cli.output import show, show_json, show_one

REASON_FIELDS: Final = ("reason", "detail", "until")


def show_reasons(reasons: Iterable[Any], *, as_json: bool = False) -> None:
    """Print the rows of `explain_job`. A detail often ends in its remedy, so none is cut."""
    show(REASON_FIELDS, _reason_rows(reasons), as_json=as_json, cut=None)


def show_details(
    job: Any, history: Sequence[Any], reasons: Iterable[Any] | None, *, as_json: bool, **aliases: Any
) -> None:
    """Print a row of `show_job` with its history and, if given, why it is not running. Only JSON has the `aliases`."""
    if as_json:
        fields = {**job._asdict(), **aliases}
        if reasons is not None:
            fields["why"] = [dict(zip(REASON_FIELDS, row, strict=True)) for row in _reason_rows(reasons)]
        show_json(fields | {"history": [moment._asdict() for moment in history]})
        return
    fields = job._asdict()
    has_due_time = fields.pop("has_due_time")
    show_one(fields if has_due_time else fields | {"available_at": None})
    if reasons is not None:
        typer.echo("")
        show_reasons(reasons)
    typer.echo("")
    show(["at", "event", "actor", "login", "detail"], history)


def show_list(
    jobs: Sequence[Any], columns: Mapping[str, str], *, as_json: bool, successors: Mapping[int, int] | None = None
) -> None:
    """Print one line for each job. `columns` maps headings to fields; JSON has all fields.

    The column `task` appears only if a job has one.
    """
    if as_json:
        show_json([job._asdict() | _continued_as(job, successors) for job in jobs])
    else:
        columns = {head: name for head, name in columns.items() if name != "task" or any(job.task for job in jobs)}
        rows = [[_field(job, name, successors or {}) for name in columns.values()] for job in jobs]
        show(list(columns), rows, one_line=True)


def say_none(found: Sequence[object], text: str) -> None:
    """Say that no job matches: an empty table alone would hide a misspelt filter."""
    if not found:
        typer.echo(text, err=True)


def say_cut(found: Sequence[object], limit: int) -> None:
    """Say that --limit may have cut a list, which would otherwise look complete."""
    if len(found) >= limit:
        typer.echo(f"there may be more than these {limit:,}: raise --limit", err=True)


def _continued_as(job: Any, successors: Mapping[int, int] | None) -> dict[str, int | None]:
    return {} if successors is None else {"continued_as": successors.get(job.job_id)}


def _field(job: Any, name: str, successors: Mapping[int, int]) -> Any:
    match name:
        case "status" if job.job_id in successors:
            return f"done, continued as #{successors[job.job_id]}"
        case "tenant":
            return job.tenant_name or job.tenant_id
        case "attempts":
            return f"{job.attempts}/{job.max_attempts}"
        case "at" if job.is_waiting:
            return "waiting"
        case "duration_seconds":
            return duration(job.duration_seconds)
    return getattr(job, name)


def _reason_rows(reasons: Iterable[Any]) -> list[tuple[str, str, str | None]]:
    return [(each.reason, each.detail, each.until_text) for each in reasons]
