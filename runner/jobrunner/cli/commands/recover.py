"""The `recover` command, which takes back the jobs of runners that have vanished."""

from typing import Annotated

import typer

from jobrunner.admin.formatting import process
from jobrunner.admin.queries.effects import jobs_of_runners
from jobrunner.admin.queries.inspect import is_standby
from jobrunner.admin.queries.operator import runners_to_recover, still_silent, vanished_runner, vanished_runners
from jobrunner.cli.actions import agreed, effects_of, jobs_text, warn_of_effects
from jobrunner.cli.common import AsJson, Dsn, Yes
from jobrunner.cli.job_output import say_none
from jobrunner.cli.output import show
from jobrunner.cli.session import open_session
from jobrunner.db.queries.supervisor import recover_runner
from jobrunner.errors import JobrunnerError, UsageError


def recover(
    runners: Annotated[
        list[str] | None,
        typer.Argument(metavar="[RUNNER]...", help="HOST/PID or full ID, as `jobrunner status` shows it."),
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="Recover every runner that has vanished.")] = False,
    yes: Yes = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Recover the jobs of runners that have vanished, without waiting for their stale_ttl."""
    if every == bool(runners):
        raise UsageError("name the runners to recover, or pass --all instead")
    with open_session(dsn, "mdm_admin") as session:
        if session.run(is_standby()):
            raise JobrunnerError("this server is a standby, which does not know the runners: connect to the primary")
        listed = session.run(vanished_runners() if every else runners_to_recover())
        found = listed if every else [vanished_runner(listed, name) for name in dict.fromkeys(runners or ())]
        say_none(found, "no runner has vanished")
        jobs = jobs_text(sum(each.running for each in found))
        names = ", ".join(process(each.runner_id) for each in found)
        job_ids = session.run(jobs_of_runners([each.runner_id for each in found]))
        if yes:
            warn_of_effects(effects_of(session, "recover", job_ids))
        risk = " If a runner is still alive, they may run twice."
        if yes or not found or agreed(session, "recover", job_ids, f"recover {jobs} of {names}", risk):
            listed = session.run(runners_to_recover())
            runner_ids, notes = still_silent(listed, [each.runner_id for each in found])
            for note in notes:
                typer.echo(note, err=True)
            outcomes = [row for each in runner_ids for row in session.run(recover_runner(each, crashed=True))]
            show(["job_id", "outcome"], outcomes, as_json=as_json)
