"""Asks each host of a DSN whether it accepts writes. After a failover, a former primary may have started again."""

from contextlib import closing
from typing import Final, NamedTuple

from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo

from jobrunner.db.connect import Target, connect
from jobrunner.db.dsn_function import Dsn, current_dsn
from jobrunner.util.libpq_settings import with_address

# A monitoring login is often read-only itself, which says nothing about the server.
READ_ONLY: Final = """
    select pg_catalog.pg_is_in_recovery() or (s.setting = 'on' and s.source not in ('user', 'database user', 'client'))
    from pg_catalog.pg_settings s
    where s.name = 'default_transaction_read_only'"""
# pg_control_checkpoint() has a timeline too, but it lags behind a promotion.
IDENTITY: Final = """
    select c.system_identifier, left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8),
      date_part('epoch', pg_catalog.pg_postmaster_start_time())
    from pg_catalog.pg_control_system() c"""


class Primary(NamedTuple):
    """A server that accepts writes."""

    host: str
    cluster: int  # the system identifier, which standbys share with their primary
    timeline: int  # each promotion raises it
    started_at: float  # tells two servers from two routes to one


def hosts_of(dsn: Dsn) -> dict[str, str]:
    """Return a DSN for each address of each host, by the name to show. Raises psycopg.OperationalError."""
    params = with_address(conninfo_to_dict(current_dsn(dsn))) | {"target_session_attrs": "any"}
    attempts = conninfo_attempts(params)
    names = [":".join(str(each[key]) for key in ("host", "port") if each.get(key)) for each in attempts]
    return {
        name if name and names.count(name) == 1 else f"{name} ({each.get('hostaddr')})": make_conninfo("", **each)
        for name, each in zip(names, attempts, strict=True)
    }


def ask_primary(host: str, dsn: str) -> Primary | None:
    """Return the server's identity, or None if it is read-only. Raises psycopg.Error if it is down or does not tell."""
    with closing(connect(Target(dsn, pooler=True), "doctor")) as conn:
        if conn.execute(READ_ONLY).fetchone() == (True,):
            return None
        [(cluster, timeline, started_at)] = conn.execute(IDENTITY).fetchall()
    return Primary(host, cluster, int(timeline, 16), started_at)
