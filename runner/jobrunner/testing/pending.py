"""Reads the pending jobs of a kind for `enqueued`."""

import json
from collections.abc import Awaitable
from functools import partial
from inspect import isawaitable
from typing import Any

from jobrunner.client.transaction import query
from jobrunner.execution.inline.queries import MAY_EXECUTE, REGISTERED, WAITING
from jobrunner.payload.encoding import dump
from jobrunner.util.call_site import call_site


def pending_payloads(transaction: Any, kind: str) -> Any:
    """Return the payloads, or an awaitable of them. Warn of an unregistered kind, if the login can find that out."""
    may_check = partial(query, transaction, MAY_EXECUTE, "mdm.job_kind_settings(text[])", any)
    is_registered = partial(query, transaction, REGISTERED, dump([kind]), any)
    problem = f"kind {kind!r} is not registered, so it can have no jobs: check the name, or register its handler"
    warn = partial(call_site().warn, problem, RuntimeWarning)

    async def check_later(reading: Awaitable[Any]) -> Any:
        payloads = await reading
        if not payloads and await may_check() and not await is_registered():
            warn()
        return payloads

    payloads = query(transaction, WAITING, dump([kind]), lambda rows: [json.loads(each) for each in rows])
    if isawaitable(payloads):
        return check_later(payloads)
    if not payloads and may_check() and not is_registered():
        warn()
    return payloads
