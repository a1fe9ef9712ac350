"""The handlers of the scenario trickle: many kinds that do nothing, and one that asks for a retry."""

from benchhandlers import record
from work import TRICKLE_KINDS

from jobrunner import Job, Jobs, RetryLater

jobs = Jobs()


def noop(t: float = 0) -> None:
    record(t)


for kind in TRICKLE_KINDS:
    jobs.handler(kind)(noop)


@jobs.handler
def retried(job: Job, seconds: float) -> None:
    if job.attempts == 1:
        raise RetryLater(seconds, "provider is busy")
    record(job.available_at.timestamp())
