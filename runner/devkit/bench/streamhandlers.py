"""A no-op handler for each kind of the scenarios held-snapshot and mixed."""

from benchhandlers import record

from devkit.aging import TRAFFIC
from jobrunner import Jobs

jobs = Jobs()

for kind in (*TRAFFIC, "quiet"):
    jobs.handler(kind)(record)
