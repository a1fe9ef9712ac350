"""Replays, discards, cancels and hurries jobs: a selection one by one, and those of a filter in bulk."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import psycopg

from jobrunner.admin.formatting import ABANDONING, CASCADING, import_warning, with_children
from jobrunner.admin.queries import confirmed, dashboard, effects, operator
from jobrunner.db.call import Call, first_line
from jobrunner.errors import UsageError
from jobrunner.web import side_effects
from jobrunner.web.formats import plural
from jobrunner.web.forms import Fields, Preview, sentence
from jobrunner.web.logins import Login
from jobrunner.web.search import PAGE_SIZE, SEARCH_KEYS, filter_of
from jobrunner.web.views import missing_job

FILTER_LIMIT: Final = 10_000
SELECTION_LIMIT: Final = 2 * PAGE_SIZE  # a search adds a page of exact key matches
SKIPPED: Final = ("MJ002", "MJ004", "55P03")  # the job is gone, in another state, or locked
LEFT_ALONE: Final = frozendict(
    already_due="is already due",
    running="is running",
    needs_signal="needs a signal, which it would miss",
)


@dataclass(frozen=True, slots=True)
class JobCalls:
    """How to apply an action to one job and to the jobs of a filter."""

    outcome: str
    one: Callable[..., Call[str]]
    many: Callable[..., Call[confirmed.Outcomes]] | None = None


@dataclass(slots=True)
class Result:
    """The jobs that an action changed, and notes on those that it did not."""

    job_ids: list[int] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    children: int = 0  # of workflows, which are cancelled or replayed with them


CALLS: Final = frozendict(
    replay=JobCalls("replayed", operator.replay_job, operator.replay_jobs),
    discard=JobCalls("discarded", operator.discard_job, operator.discard_jobs),
    stop=JobCalls("cancelled", operator.stop_job, operator.stop_jobs),
    run=JobCalls("made due", dashboard.run_job_now),
    retry=JobCalls("made due", dashboard.run_job_now, operator.retry_jobs),
)


def preview(login: Login, verb: str, fields: Fields) -> Preview:
    """Try the action on the selected or matching jobs, and roll it back."""
    read = partial(login.act, keep=False)  # which may take longer than `ask`
    missed_wait = _missed_wait(login, verb, fields)
    shown: dict[str, Any]
    if fields.get("job_id"):
        ends = confirmed.ends_of(read, _selected(fields))
        act = _one(verb, None, missed_wait)
        result = _change_each(login, verb, ((job_id, act(job_id)) for job_id in ends), keep=False, alone=len(ends) == 1)
        shown = {"ends": {job_id: ends[job_id] for job_id in result.job_ids}, "miss_signal": missed_wait}
    else:
        result = _try_filter(login, verb, fields)
        # A form encodes a space in one byte, so the longest list stays below every framework's limit.
        shown = {
            "job_ids": " ".join(map(str, result.job_ids)),
            "before": confirmed.deaths_before(read, verb, result.job_ids, fields.get("status")),
        }
    running = confirmed.running_note(read, result.job_ids, is_over=False) if verb == "stop" else []
    found = side_effects.find(login, verb, result.job_ids)
    return Preview(
        plural(len(result.job_ids), "job") + with_children(verb, _count_children(login, verb, result.job_ids)),
        shown | {"notes": result.notes, "effects": effects.grave_effects(found)},
        job_ids=result.job_ids,
        warnings=[*side_effects.warnings(found), *running, *_warnings(login, verb, result.job_ids)],
        notes=result.notes,
        inputs={"reason": ""},
        missed_wait=missed_wait,
        is_empty=not result.job_ids,
    )


def perform(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """Apply the action to those of the shown jobs that have not ended or been replayed since."""
    read, reason = partial(login.act, keep=False), fields.get("reason") or None
    if "ends" in shown:
        ends = {int(job_id): end for job_id, end in shown["ends"].items()}
    else:
        ends = dict.fromkeys(map(int, shown["job_ids"].split()))
    warnings = _warnings(login, verb, list(ends))
    found = side_effects.find_again(login, verb, list(ends), shown["effects"])
    if "ends" in shown:
        calls = confirmed.each_if_unchanged(read, verb, ends, _one(verb, reason, shown["miss_signal"]))
        result = _change_each(login, verb, calls, keep=True)
    else:
        result = _change_in_bulk(login, verb, list(ends), shown["before"], reason)
    said = [f"{plural(len(result.job_ids), 'job')} {CALLS[verb].outcome}."]
    if result.children:
        said.append(f"Children {'replayed' if verb == 'replay' else 'cancelled'}: {result.children:,}.")
    if found and result.job_ids:
        spared = side_effects.find(login, verb, sorted(ends.keys() - result.job_ids))
        said += side_effects.results(login, found, spared)
    if verb == "stop" and not shown.get("before"):
        were_unfinished = [job_id for job_id in result.job_ids if not ends.get(job_id)]
        said += confirmed.running_note(read, were_unfinished, is_over=True)
    notes = dict.fromkeys([*result.notes, *shown["notes"]])
    return " ".join([*said, *notes, *(warnings if result.job_ids else ())])


def _selected(fields: Fields) -> list[int]:
    job_ids = sorted(set(map(int, fields["job_id"].split(","))))
    if len(job_ids) > SELECTION_LIMIT:
        raise UsageError(f"You can select at most {SELECTION_LIMIT} jobs, or use a filter.")
    return job_ids


def _missed_wait(login: Login, verb: str, fields: Fields) -> str | None:
    """Return the name of the wait whose signal "Run now" would make a job miss. A selection skips such jobs instead."""
    if verb != "run" or fields.get("selection") or not fields.get("job_id", "").isdecimal():
        return None
    return next((wait.name for wait in login.ask(dashboard.wait_for_signal(int(fields["job_id"])))), None)


def _one(verb: str, reason: str | None, miss_signal: str | None) -> Callable[[int], Call[str]]:
    options = {"miss_signal": miss_signal} if miss_signal else {}
    return partial(CALLS[verb].one, reason=reason, actor_principal_id=None, **options)


def _many(verb: str, reason: str | None) -> Callable[..., Call[confirmed.Outcomes]]:
    many = CALLS[verb].many
    if many is None:
        raise UsageError("No jobs are selected. Go back and select at least one.")
    return partial(many, reason=reason, actor_principal_id=None)


def _change_each(
    login: Login, verb: str, calls: Iterable[tuple[int, Call[str]]], *, keep: bool, alone: bool = False
) -> Result:
    """Use one transaction per job, so that a refused job does not block the others. If it is `alone`, that raises."""
    result = Result()
    for job_id, call in calls:
        children = _count_children(login, verb, [job_id]) if keep else 0
        try:
            outcome = login.act(call, keep=keep)
        except psycopg.Error as error:
            if alone and error.sqlstate == "MJ002":
                raise missing_job(job_id) from error
            if alone or error.sqlstate not in SKIPPED:
                raise
            result.notes.append(f"Skipped: {first_line(error)}.")
            continue
        if outcome in LEFT_ALONE:
            result.notes.append(f"Skipped: job {job_id} {LEFT_ALONE[outcome]}.")
        else:
            result.job_ids.append(job_id)
            result.children += children
    return result


def _try_filter(login: Login, verb: str, fields: Fields) -> Result:
    # Bulk functions cannot search, and ignoring the search would change jobs that the user never saw.
    if any(fields.get(key) for key in ("selection", *SEARCH_KEYS)):
        raise UsageError("No jobs are selected. Go back and select at least one.")
    outcomes = login.act(_many(verb, None)(filter_of(fields), limit=FILTER_LIMIT, dry_run=True), keep=False)
    return _result_of(outcomes)


def _change_in_bulk(login: Login, verb: str, job_ids: list[int], before: str | None, reason: str | None) -> Result:
    children = _count_children(login, verb, job_ids)
    outcomes, skipped = confirmed.change_in_bulk(login.act, verb, _many(verb, reason), job_ids, before)
    result = _result_of(outcomes)
    if skipped:
        result.notes.insert(0, skipped)
    if children and (spared := set(job_ids).difference(result.job_ids)):
        children -= _count_children(login, verb, sorted(spared))
    return replace(result, children=max(children, 0))


def _result_of(outcomes: confirmed.Outcomes) -> Result:
    result = Result([job_id for job_id, outcome in outcomes if outcome != "superseded"])
    if superseded := len(outcomes) - len(result.job_ids):
        jobs = plural(superseded, "job")
        result.notes.append(f"Skipped: {jobs} superseded by a newer job with the same key or schedule.")
    if len(outcomes) == FILTER_LIMIT:
        result.notes.append(f"An action changes at most {FILTER_LIMIT:,} jobs. Repeat it for the rest.")
    return result


def _count_children(login: Login, verb: str, job_ids: Sequence[int]) -> int:
    if verb not in CASCADING or not job_ids:
        return 0
    return login.act(operator.count_affected_children(verb, job_ids), keep=False)


def _warnings(login: Login, verb: str, job_ids: Sequence[int]) -> list[str]:
    """Say what a cancellation does not undo, or that a job which is made due is paused."""
    if verb in ("run", "retry"):
        kinds = login.act(operator.paused_kinds_of(job_ids), keep=False)
        return [f"The kind {kind} is paused, so its jobs start only when the pause ends." for kind in kinds]
    imports = login.act(operator.unfinished_imports(job_ids), keep=False) if verb in ABANDONING else []
    return [sentence(import_warning(imports))] if imports else []
