"""Handlers that die in every way, and a reaction that returns what it was told."""

import os
import time

from jobrunner import DeadJob, Jobs

jobs = Jobs(max_attempts=1, retry_on=())


@jobs.handler(timeout="1s", expires_after="1h")
def mortal(how: str) -> None:
    if how == "crash":
        os._exit(9)
    if how == "timeout":
        time.sleep(600)
    raise KeyError(how)


@mortal.on_death
def mourn(dead: DeadJob) -> list[object]:
    return [dead.id, dead.payload["how"], dead.cause]
