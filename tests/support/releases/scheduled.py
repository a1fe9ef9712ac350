"""A kind that every release can declare and run."""

from jobrunner import Jobs

jobs = Jobs()


@jobs.every("@yearly")
def report(account_id: int = 0):
    return account_id
