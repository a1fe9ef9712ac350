"""Changes jobs by id or by filter: shows what would happen, asks for confirmation, then acts."""

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import psycopg
import typer
from psycopg.errors import InsufficientPrivilege

from jobrunner.admin.formatting import ABANDONING, CASCADING, import_warning, with_children
from jobrunner.admin.queries import confirmed as shown_jobs
from jobrunner.admin.queries import effects
from jobrunner.admin.queries.operator import count_affected_children, get_job, unfinished_imports
from jobrunner.cli.filters import warn_of_unknown_kind
from jobrunner.cli.job_output import say_none
from jobrunner.cli.output import cell, show
from jobrunner.db.call import Call
from jobrunner.db.session import Session
from jobrunner.errors import JobrunnerError

JOB_ERROR_CLASS: Final = "MJ"  # these SQLSTATEs refuse one job, and leave the others possible
SHOWN: Final = 20  # more jobs than this are counted instead of listed

Outcomes = list[tuple[int, str]]
All = Annotated[bool, typer.Option("--all", help="Select all jobs instead of using a filter.")]


class Outcome(NamedTuple):
    """What happened to a job; with a remedy if it was refused, or if its workflow stays dead."""

    job_id: int
    outcome: str
    remedy: str | None


def one_by_one(
    session: Session, jobs: Sequence[int], verb: str, act: Callable[[int], Call[str]], *, yes: bool, as_json: bool
) -> None:
    """Show the jobs, ask, then act on each of them. Raises JobrunnerError if any is refused, or would be."""
    jobs = list(dict.fromkeys(jobs))
    calls: Iterable[tuple[int, Call[str]]] = ((job_id, act(job_id)) for job_id in jobs)
    ends = {} if yes else shown_jobs.ends_of(session.run, jobs)
    if not yes:
        calls = shown_jobs.each_if_unchanged(session.run, verb, ends, act)
        rehearsed = [_outcome(session.dry_run, job_id, act(job_id)) for job_id in jobs]
        if any(found.remedy for found in rehearsed):
            show(Outcome._fields, [found for found in rehearsed if found.remedy], as_json=as_json)
            raise JobrunnerError(f"nothing was changed: {_refused(rehearsed)}")
        gone = (None, None, "gone", None, None)
        states = [row for job_id in jobs for row in session.run(get_job(job_id=job_id)) or [(job_id, *gone)]]
        show(["job_id", "kind", "tenant", "status", "attempts", "last_error"], states, as_json=as_json)
        _warn_of_running(session, verb, jobs)
    _warn_of_imports(session, verb, jobs)
    side_effects = effects_of(session, verb, jobs) if yes or verb == "replay" else []
    if not yes and not agreed(session, verb, jobs, f"{_word(verb)} {jobs_text(len(jobs))}"):
        return
    outcomes = [_outcome(session.run, job_id, call) for job_id, call in calls]
    advice = {
        i: each.detail for each in side_effects if each.reason == "parent dead" for i in each.job_ids if i in jobs
    }
    advised = [found._replace(remedy=found.remedy or advice.get(found.job_id)) for found in outcomes]
    show(Outcome._fields, advised, as_json=as_json)
    if yes:
        warn_of_effects(effects.happened(each for each in side_effects if each.detail not in advice.values()))
    else:
        unfinished = [found.job_id for found in outcomes if not found.remedy and not ends[found.job_id]]
        _warn_of_running(session, verb, unfinished, is_over=True)
    if any(found.remedy for found in outcomes):
        raise JobrunnerError(_refused(outcomes))


def in_bulk(
    session: Session,
    filter: Mapping[str, Any],
    verb: str,
    act: Callable[..., Call[Outcomes]],
    *,
    limit: int,
    none: str,
    yes: bool,
    as_json: bool,
) -> None:
    """Show the jobs that match, ask, then act on those; with --yes act at once. `none` is printed if none matches."""
    warn_of_unknown_kind(session, filter.get("job_kind"))
    call = partial(act, filter, limit=limit)
    planned = session.run(call(dry_run=True)) if verb in CASCADING or not yes else []
    changed = [job_id for job_id, outcome in planned if outcome.startswith("would_")]
    before = None if yes else shown_jobs.deaths_before(session.run, verb, changed)
    if not yes:
        _show_outcomes(planned, limit, none, as_json=as_json)
    _warn_of_imports(session, verb, changed)
    if yes:
        found = effects_of(session, verb, changed)
        _show_outcomes(session.run(call(dry_run=False)), limit, none, as_json=as_json)
        warn_of_effects(effects.happened(found))
        return
    _warn_of_running(session, verb, changed)
    count = len(changed)
    which = jobs_text(count) if count == len(planned) else f"{count} of these {jobs_text(len(planned))}"
    if count and agreed(session, verb, changed, f"{_word(verb)} {which}"):
        outcomes, skipped = shown_jobs.change_in_bulk(session.run, verb, act, changed, before)
        _show_outcomes(outcomes, limit, "no job was changed", as_json=as_json)
        _warn_of_running(session, verb, [job_id for job_id, _ in outcomes], is_over=True)
        if skipped:
            typer.echo(skipped, err=True)


def agreed(session: Session, verb: str, job_ids: Sequence[int], question: str, remark: str = "") -> bool:
    """Name an action's effects and ask. Ask again if it would by then have a grave one that was not named."""
    found = effects_of(session, verb, job_ids)
    while True:
        warn_of_effects(found)
        if not confirmed(f"{question}{_children(session, verb, job_ids)}?{remark}"):
            return False
        announced, found = effects.grave_effects(found), effects_of(session, verb, job_ids)
        if not effects.has_new_effect(found, announced):
            return True
        typer.echo(effects.MORE_EFFECTS, err=True)


def effects_of(session: Session, verb: str, job_ids: Sequence[int]) -> list[effects.Effect]:
    """Return what an action would do beyond these jobs."""
    with suppress(InsufficientPrivilege):  # the login may have been granted only the function that acts
        if verb in (*CASCADING, "recover") and job_ids:
            return session.run(effects.explain_action(verb, job_ids))
    return []


def warn_of_effects(found: Sequence[effects.Effect]) -> None:
    """Print a warning for each effect."""
    for line in effects.lines(found):
        typer.echo(f"warning: {cell(line, cut=None)}", err=True)


def confirmed(question: str) -> bool:
    """Ask on a terminal; elsewhere say that --yes is needed."""
    if _is_interactive():
        return typer.confirm(question, err=True)
    typer.echo("nothing was changed: add --yes to confirm", err=True)
    return False


def jobs_text(count: int) -> str:
    """Write a number of jobs."""
    return f"{count} job" if count == 1 else f"{count} jobs"


def _word(verb: str) -> str:
    """Return what a prompt calls an action. The database's name for cancelling is "stop"."""
    return "cancel" if verb == "stop" else verb


def _children(session: Session, verb: str, job_ids: Sequence[int]) -> str:
    """Return the end of the question. Without a terminal nothing is asked, so the number is also printed."""
    text = with_children(verb, session.run(count_affected_children(verb, job_ids))) if verb in CASCADING else ""
    if text and not _is_interactive():
        typer.echo(f"this would {_word(verb)} {jobs_text(len(job_ids))}{text}", err=True)
    return text


def _warn_of_running(session: Session, verb: str, job_ids: Sequence[int], *, is_over: bool = False) -> None:
    if verb == "stop":
        for line in shown_jobs.running_note(session.run, job_ids, is_over=is_over):
            typer.echo(f"warning: {line}", err=True)


def _warn_of_imports(session: Session, verb: str, job_ids: Sequence[int]) -> None:
    with suppress(InsufficientPrivilege):  # the login may have been granted only the function that acts
        if verb in ABANDONING and (imports := session.run(unfinished_imports(job_ids))):
            typer.echo(f"warning: {import_warning(imports)}", err=True)


def _is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _show_outcomes(outcomes: Outcomes, limit: int, none: str, *, as_json: bool) -> None:
    """Show each job's outcome or, if there are many, the count of each outcome."""
    if as_json or len(outcomes) <= SHOWN:
        show(["job_id", "outcome"], outcomes, as_json=as_json)
    else:
        show(["jobs", "outcome"], [(count, outcome) for outcome, count in Counter(o for _, o in outcomes).items()])
    say_none(outcomes, none)
    if len(outcomes) >= limit:
        typer.echo(f"there may be more jobs than the limit of {limit}", err=True)


def _outcome(run: Callable[[Call[str]], str], job_id: int, call: Call[str]) -> Outcome:
    """Act on one job; returns the outcome, or why the job was refused and the remedy."""
    try:
        return Outcome(job_id, run(call), None)
    except psycopg.Error as error:
        if not (error.sqlstate or "").startswith(JOB_ERROR_CLASS):
            raise
        said, hint = f"{error.diag.message_primary} [{error.sqlstate}]", error.diag.message_hint
        return Outcome(job_id, said, hint or "see `jobrunner explain`")


def _refused(outcomes: Sequence[Outcome]) -> str:
    """Say how many jobs were refused."""
    refused = sum(found.remedy is not None for found in outcomes)
    return f"{refused} of {jobs_text(len(outcomes))} refused: see the remedies above"
