"""Remembers which of a connection string's hosts this process uses as its primary.

A former primary that has started again accepts writes too, and may be listed first.
"""

from collections.abc import Mapping
from typing import Any, Final

ADDRESS: Final = ("host", "port", "hostaddr")
_primaries: Final[dict[frozendict[str, str], frozendict[str, str]]] = {}  # by the whole list of hosts


def known_primary(params: Mapping[str, Any]) -> frozendict[str, str] | None:
    """Return the address to try first, if there is one."""
    return _primaries.get(address_of(params)) if _is_sticky(params) else None


def note_primary(params: Mapping[str, Any], attempt: Mapping[str, Any]) -> None:
    """Note the attempt that has succeeded."""
    if _is_sticky(params):
        _primaries[address_of(params)] = address_of(attempt)


def address_of(params: Mapping[str, Any]) -> frozendict[str, str]:
    """Return the parameters that say where to connect."""
    return frozendict({key: str(params[key]) for key in ADDRESS if params.get(key)})


def _is_sticky(params: Mapping[str, Any]) -> bool:
    needs_primary = params.get("target_session_attrs") in ("read-write", "primary")
    return needs_primary and params.get("load_balance_hosts") != "random"
