"""Checks the URL of the operator's proxy, and decides whether a post goes through it."""

import re
from typing import Final

from jobrunner.errors import UsageError
from jobrunner.kinds.outbox.guard import ConnectError, Guard, UnknownName
from jobrunner.kinds.outbox.target import parse_target
from jobrunner.kinds.outbox.webhook import PROXY_RESOLVES, WebhookSettings

# It has no path, query or fragment: a password with `/`, `?` or `#` would otherwise turn the user into the host.
PROXY_URL: Final = re.compile(r"https?://([^\s/?#@]+@)?([\w.-]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?/?")
LABEL: Final = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")
MAX_NAME_CHARACTERS: Final = 253
# What the hosts files of Linux distributions call localhost. The proxy may have a name that the runner lacks.
LOCALHOST: Final = re.compile(r"(.+\.)?localhost|localhost[46]?(\.localdomain[46]?)?|ipv?6-(localhost|loopback)", re.I)


def check_proxy_url(proxy: str) -> None:
    """Raise UsageError if the URL is malformed. aiohttp would quote its password in the error of every delivery."""
    if not PROXY_URL.fullmatch(proxy) or not _parses(proxy):
        raise UsageError(
            "JOBRUNNER_WEBHOOK_PROXY must be a URL such as http://user:password@proxy.internal:3128; "
            "check its host and port, and percent-encode the password"
        )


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


def _parses(url: str) -> bool:
    try:
        parse_target(url)
    except ValueError:
        return False
    return True


def _may_leave_to_proxy(host: str) -> bool:
    """Return whether a host is a DNS name other than localhost.

    `127.0.0.1.` and `%31%32%37.0.0.1` do not resolve either, but a proxy may read them as addresses.
    """
    name = host.removesuffix(".")
    labels = name.split(".")
    is_well_formed = len(name) <= MAX_NAME_CHARACTERS and all(LABEL.fullmatch(label) for label in labels)
    return is_well_formed and labels[-1][0].isalpha() and not LOCALHOST.fullmatch(name)
