"""Decides whether a post goes through the operator's proxy."""

from __future__ import annotations

import re
from typing import Final

from jobrunner.kinds.outbox.guard import ConnectError, Guard, UnknownName
from jobrunner.kinds.outbox.webhook import PROXY_RESOLVES, WebhookSettings

LABEL: Final = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")
MAX_NAME_CHARACTERS: Final = 253
# What the hosts files of Linux distributions call localhost. The proxy may have a name that the runner lacks.
LOCALHOST: Final = re.compile(r"(.+\.)?localhost|localhost[46]?(\.localdomain[46]?)?|ipv?6-(localhost|loopback)", re.I)


async def choose_proxy(host: str, settings: WebhookSettings, guard: Guard) -> str | None:
    """Return the proxy for a host, or None for a direct connection. Raises ConnectError if neither may be tried."""
    if not settings.proxy:
        return None
    try:
        addresses = await guard.resolve(host)
    except UnknownName as error:
        if not _may_leave_to_proxy(host):
            raise ConnectError(str(error)) from error
        if not settings.proxy_resolves:
            raise ConnectError(f"{error}; if only the proxy can resolve it, set {PROXY_RESOLVES}=true") from error
        return settings.proxy
    return None if all(guard.is_direct(address["host"]) for address in addresses) else settings.proxy


def _may_leave_to_proxy(host: str) -> bool:
    """Return whether a host is a DNS name other than localhost.

    `127.0.0.1.` and `%31%32%37.0.0.1` do not resolve either, but a proxy may read them as addresses.
    """
    name = host.removesuffix(".")
    labels = name.split(".")
    is_well_formed = len(name) <= MAX_NAME_CHARACTERS and all(LABEL.fullmatch(label) for label in labels)
    return is_well_formed and labels[-1][0].isalpha() and not LOCALHOST.fullmatch(name)
