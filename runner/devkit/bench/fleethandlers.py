"""The handlers of the scenario `fleet`. A job that sleeps records for how long, in place of a time."""

import os
import threading
from time import sleep

import psycopg
from benchhandlers import INSERT, record

from jobrunner import Context, Jobs

_thread = threading.local()

jobs = Jobs()


@jobs.handler
def sleeps(seconds: float) -> None:
    record(seconds)
    sleep(seconds)


@jobs.handler
def sleeps_and_finishes(ctx: Context, seconds: float) -> None:
    record(seconds)
    sleep(seconds)
    if not hasattr(_thread, "connection"):
        _thread.connection = psycopg.connect(os.environ["JOBRUNNER_DSN"], autocommit=True)
    with _thread.connection.transaction():
        _thread.connection.execute(INSERT, (0,))
        ctx.finish(_thread.connection)


@jobs.handler
def callback(batch: dict[str, int]) -> None:
    """Ends a batch."""
