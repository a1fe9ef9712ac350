"""The subcommand `top`: a live view of the queue in a terminal."""

import signal
import sys
from collections.abc import Iterator, Sequence
from time import monotonic, sleep
from typing import Annotated, Any, Final, NamedTuple

import typer
lazy from rich.console import Console, Group, RenderableType
lazy from rich.live import Live

from jobrunner.admin.formatting import process, span
from jobrunner.admin.queries.inspect import is_standby
from jobrunner.admin.queries.operator import job_overview, job_runners, list_jobs
from jobrunner.cli.common import AsJson, Dsn, seconds
from jobrunner.cli.output import show, show_json, table
from jobrunner.cli.session import open_session
from jobrunner.db.session import Session

WORK_SHARE: Final = 10  # the pause between refreshes is at least this many times a refresh's duration
LONGEST: Final = 10  # running jobs that are shown
COUNTED: Final = 10_000  # jobs of each kind and state


class Part(NamedTuple):
    """One table of the screen. `note` says what a bound has cut."""

    name: str
    head: Sequence[str]
    rows: Sequence[Sequence[Any]]
    note: str = ""


def top(
    every: Annotated[
        float, typer.Option(parser=seconds, metavar="DURATION", help="Refresh interval, at least 0.5s.")
    ] = 2.0,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Show due jobs, running jobs and active runners. In a terminal, refresh until Ctrl-C."""
    if every < 0.5:
        raise typer.BadParameter("the interval must be at least 0.5s", param_hint="--every")
    with open_session(dsn, "mdm_monitor") as session:
        if sys.stdout.isatty() and not as_json:
            _watch(session, every)
            return
        parts = list(look(session))
    if as_json:
        show_json({part.name: [dict(zip(part.head, row, strict=True)) for row in part.rows] for part in parts})
    for part in parts:
        if not as_json:
            show(part.head, part.rows)
        if part.note:
            typer.echo(part.note, err=True)


def look(session: Session) -> Iterator[Part]:
    """Read what the screen shows: the kinds that have jobs, the longest running jobs, the runners."""
    overview = session.run(job_overview(limit=COUNTED))
    kinds = [
        (kind.job_kind, kind.due, kind.later, kind.running, kind.dlq, kind.oldest_due, kind.state)
        for kind in overview
        if kind.due or kind.later or kind.running or kind.dlq or kind.state != "open"
    ]
    is_capped = any(COUNTED in (kind.due, kind.later, kind.running, kind.dlq) for kind in overview)
    note = f"counts stop at {COUNTED:,}: `jobrunner status --json` counts all jobs" if is_capped else ""
    yield Part("kinds", ["kind", "due", "later", "running", "dead", "oldest due", "state"], kinds, note)
    running = [
        (job.job_id, job.job_kind, job.tenant_name, f"{job.attempts}/{job.max_attempts}", job.at)
        for job in session.run(list_jobs({"status": "running"}, limit=LONGEST))
    ]
    has_more = sum(kind.running for kind in overview) > LONGEST
    note = f"only the {LONGEST} longest-running jobs are shown" if has_more else ""
    yield Part("running", ["job", "kind", "tenant", "attempt", "since"], running, note)
    runners = [
        (
            process(each.runner_id),
            each.running,
            each.free,
            each.stuck,
            span(each.longest),
            each.seen_at,
            ", ".join(each.kinds or []),
        )
        for each in session.run(job_runners())
    ]
    note = (
        "a standby knows only the runners that have jobs, and its data may be old" if session.run(is_standby()) else ""
    )
    yield Part("runners", ["runner", "jobs", "free", "stuck", "longest", "seen", "kinds"], runners, note)


def _watch(session: Session, every: float) -> None:
    """Refresh the screen until Ctrl-C."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # nohup and scripts start us with SIGINT ignored
    try:
        with Live(console=Console(file=sys.stdout), screen=True, auto_refresh=False) as live:
            while True:
                began = monotonic()
                lines: list[RenderableType] = []
                for part in look(session):
                    lines += [table(part.head, part.rows, one_line=True), f"{part.note}\n" if part.note else ""]
                live.update(Group(*lines), refresh=True)
                sleep(max(every, WORK_SHARE * (monotonic() - began)))
    except KeyboardInterrupt:
        pass
