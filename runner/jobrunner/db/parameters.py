"""Translates the connection parameters of SQLAlchemy and Django into a connection string for libpq."""

import os
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from psycopg.conninfo import make_conninfo
from psycopg.pq import Conninfo

from jobrunner.errors import UsageError

Query = Mapping[str, Sequence[str]]

SSL_MODES: Final = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")  # the weakest first
BOOLEAN_MODES: Final = {
    **dict.fromkeys(("true", "yes", "on", "1"), "require"),
    **dict.fromkeys(("false", "no", "off", "0"), "disable"),
}
TLS_MODE_KEYS: Final = ("sslmode", "ssl")  # libpq's, and asyncpg's
TLS_FLAGS: Final = ("direct_tls", "ssl_context", "requiressl")  # of asyncpg, pg8000 and old versions of libpq
ABOUT_TLS: Final = re.compile("ssl|tls", re.IGNORECASE)
HOST_AND_PORT: Final = re.compile(r"([^:/,]*):([0-9]+)")
SOCKET_FILE: Final = re.compile(r"(.+)/\.s\.PGSQL\.([0-9]+)")


def libpq_dsn(parameters: Mapping[str, Any]) -> str:
    """Build a connection string from a framework's parameters, without those that only its driver knows."""
    keywords = _keywords()
    dsn = make_conninfo(**{key: value for key, value in parameters.items() if key in keywords})
    return dsn or "postgresql://"


def url_dsn(address: Mapping[str, Any], query: Query, source: str, *, may_have_driver_options: bool = True) -> str:
    """Build a connection string from the parts of a SQLAlchemy URL.

    Raises UsageError for a parameter that can be neither translated nor left out. The message quotes no value.
    """
    known = {*_keywords(), *TLS_MODE_KEYS, *TLS_FLAGS, "database", "unix_sock"}
    for key in sorted(query.keys() - known):
        if ABOUT_TLS.search(key) or key == "dsn" or not may_have_driver_options:
            name = f"the parameter {key}" if key.isidentifier() else "a parameter"
            raise UsageError(f"{source} has {name}, which libpq does not know: use libpq's, such as sslmode or host")
    given = {"dbname" if key == "database" else key: ",".join(values) for key, values in query.items()}
    return libpq_dsn({**address, **given, **_hosts_and_ports(query), "sslmode": _ssl_mode(query, source)})


def is_misread_by_libpq(query: Query) -> bool:
    """Recognize SQLAlchemy's ?host=a:5432&host=b:5433, and several demands for TLS, of which libpq takes the last."""
    demands = [value for key in (*TLS_MODE_KEYS, *TLS_FLAGS) for value in query.get(key, ())]
    return len(demands) > 1 or any(map(HOST_AND_PORT.fullmatch, query.get("host", ())))


def _keywords() -> set[str]:
    return {option.keyword.decode() for option in Conninfo.get_defaults()}


def _hosts_and_ports(query: Query) -> dict[str, str]:
    """Return the two lists that libpq takes, if the query has a host and its port in one value."""
    for path in query.get("unix_sock", ()):  # pg8000's
        if found := SOCKET_FILE.fullmatch(path):
            return {"host": found[1], "port": found[2]}
    hosts = []
    ports = []
    for address in query.get("host", ()):
        found = HOST_AND_PORT.fullmatch(address)
        hosts.append(found[1] if found else address)
        ports.append(found[2] if found else "")
    return {"host": ",".join(hosts), "port": ",".join(ports)} if any(ports) else {}


def _ssl_mode(query: Query, source: str) -> str | None:
    """Return the strictest mode that any of the parameters asks for."""
    words = [value.lower().replace("_", "-") for key in TLS_MODE_KEYS for value in query.get(key, ())]
    modes = [BOOLEAN_MODES.get(word, word) for word in words]
    if any(BOOLEAN_MODES.get(value.lower()) != "disable" for key in TLS_FLAGS for value in query.get(key, ())):
        modes = ["require", *(modes or [os.environ.get("PGSSLMODE") or "require"])]
    if not set(modes).issubset(SSL_MODES):
        raise UsageError(f"{source} has an unknown TLS mode: set sslmode to one of {', '.join(SSL_MODES)}")
    return max(modes, key=SSL_MODES.index, default=None)
