"""Acts on many jobs by filter: show what would happen, ask, act."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Annotated, Final

import typer

from jobrunner.cli.admin import confirmed, jobs_text
from jobrunner.cli.output import show
from jobrunner.db.call import Call
from jobrunner.db.session import Session

SHOWN: Final = 20  # more jobs than these are counted, not listed

Outcomes = list[tuple[int, str]]
All = Annotated[bool, typer.Option("--all", help="Select all jobs instead of using a filter.")]


def in_bulk(
    session: Session, verb: str, call: Callable[..., Call[Outcomes]], limit: int, *, none: str, yes: bool, as_json: bool
) -> None:
    """Show the jobs, ask, then act on them; with --yes act at once. `none` is said when there are no jobs."""
    if not yes:
        planned = session.run(call(dry_run=True))
        _show_outcomes(planned, limit, none, as_json=as_json)
        count = sum(outcome.startswith("would_") for _, outcome in planned)
        which = jobs_text(count) if count == len(planned) else f"{count} of these {jobs_text(len(planned))}"
        if not count or not confirmed(f"{verb} {which}?"):
            return
    _show_outcomes(session.run(call(dry_run=False)), limit, none, as_json=as_json)


def say_none(found: Sequence[object], text: str) -> None:
    """Say that no job matches: an empty table alone would hide a misspelt filter."""
    if not found:
        typer.echo(text, err=True)


def _show_outcomes(outcomes: Outcomes, limit: int, none: str, *, as_json: bool) -> None:
    """Show each job, or how many had which outcome when they are many."""
    if as_json or len(outcomes) <= SHOWN:
        show(["job_id", "outcome"], outcomes, as_json=as_json)
    else:
        show(["jobs", "outcome"], [(count, outcome) for outcome, count in Counter(o for _, o in outcomes).items()])
    say_none(outcomes, none)
    if len(outcomes) >= limit:
        typer.echo(f"there may be more jobs than the limit of {limit}", err=True)
