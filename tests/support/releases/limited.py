"""An application that shares a limit as soon as its package can."""

from jobrunner import Jobs

jobs = Jobs()
settings = {"max_rate": "9/s"}
if hasattr(jobs, "limit"):
    settings |= {"burst": 1, "shared_limit": jobs.limit("api", max_rate_per_tenant="2/s")}


@jobs.handler(**settings)
def sync(): ...
