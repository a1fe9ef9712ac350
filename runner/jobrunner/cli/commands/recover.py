"""The `recover` command, which takes back the jobs of a runner that has vanished."""

from __future__ import annotations

from typing import Annotated

import typer

from jobrunner.cli.actions import confirmed, jobs_text
from jobrunner.cli.common import AsJson, Dsn, Yes, open_session
from jobrunner.cli.output import show
from jobrunner.db.queries.operator import job_runners, vanished_runner
from jobrunner.db.queries.supervisor import recover_runner


def recover(
    runner: Annotated[str, typer.Argument(help="The runner's HOST/PID or full ID, as `jobrunner status` shows it.")],
    yes: Yes = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Recover the jobs of a runner that has vanished, without waiting for their stale_ttl."""
    with open_session(dsn, "mdm_admin") as session:
        found = vanished_runner(session.run(job_runners()), runner)
        if yes or confirmed(f"recover {jobs_text(found.running)}? If the runner is still alive, they may run twice."):
            show(["job_id", "outcome"], session.run(recover_runner(found.runner_id, crashed=True)), as_json=as_json)
