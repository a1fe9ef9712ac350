"""The handlers of the scenario `limits`: three kinds that call the same provider."""

from __future__ import annotations

from time import sleep

from benchhandlers import record

from jobrunner import Jobs, RateLimited

jobs = Jobs()


def call_provider(t: float = 0, seconds: float = 0, refusal: str = "") -> None:
    """Record the start. The provider then takes `seconds` to answer, or refuses the "kind", "tenant" or "key"."""
    record(t)
    if refusal:
        raise RateLimited(3600, per_tenant=refusal == "tenant", per_lock_key=refusal == "key")
    if seconds:
        sleep(seconds)


for name in ("a", "b", "c"):
    jobs.handler(name=name)(call_provider)
