"""The handlers of the scenario fan-out."""

from benchhandlers import record
from work import FETCHED

from jobrunner import Jobs

jobs = Jobs()


@jobs.handler
def fetch() -> None:
    record(FETCHED)


@jobs.handler
def store() -> None:
    pass


@jobs.handler
def urgent(t: float) -> None:
    record(t)
