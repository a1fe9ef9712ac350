"""The job kind cleanup_jobs. Runners and pg_cron do the same upkeep; this job is a third way."""

from jobrunner.kinds.cleanup.db import cleanup_step
from jobrunner.model.job import Context, Job


def cleanup_jobs(job: Job, ctx: Context) -> None:
    """Do the upkeep in chunks; the last one finishes the job."""
    more = True
    while more:
        with ctx.chunk() as chunk:
            more = cleanup_step(chunk.connection)
            if not more:
                chunk.finish()
