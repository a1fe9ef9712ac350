"""The handlers of the scenario `limits`: three kinds that call the same provider."""

from time import sleep

from benchhandlers import record

from jobrunner import Jobs, RateLimited

jobs = Jobs()


def call_provider(t: float = 0, seconds: float = 0, throttles: str = "") -> None:
    """Record the start. The provider then takes `seconds` to answer, or throttles the "kind", "tenant" or "key"."""
    record(t)
    if throttles:
        raise RateLimited(3600, per_tenant=throttles == "tenant", per_lock_key=throttles == "key")
    if seconds:
        sleep(seconds)


for name in ("a", "b", "c"):
    jobs.handler(name=name)(call_provider)
