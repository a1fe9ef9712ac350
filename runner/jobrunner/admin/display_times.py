"""Read times for display, whatever the database's styles are. A time that Python cannot hold must not break a list."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import Loader
from psycopg.pq import TransactionStatus

from jobrunner.db.session import Session
from jobrunner.errors import JobrunnerError

STYLES: Final = frozendict(DateStyle="ISO", IntervalStyle="postgres")  # PostgreSQL's defaults
EARLIEST: Final = datetime.min.replace(tzinfo=UTC)
LATEST: Final = datetime.max.replace(microsecond=0, tzinfo=UTC)
ISO_TIME: Final = re.compile(r"(\d{4,})-")
INTERVAL: Final = re.compile(r"((?:[-+]?\d+ (?:year|mon|day)s? ?)*)(?:([-+]?)(\d+):(\d\d):([\d.]+))?")
DAYS: Final = frozendict(year=365, mon=30, day=1)  # as psycopg counts them


class DisplaySession(Session):
    """The session of a command or the dashboard. No handler runs in it, so it may change its styles.

    Behind a pooler it changes nothing, because the pooler could pass that on to its other clients.
    """

    def connection(self) -> psycopg.Connection[Any]:
        """Return the connection, ready to read times. The styles are checked each time: `rollback` resets them."""
        known = self.current
        conn = super().connection()
        if conn is not known:
            conn.adapters.register_loader("timestamptz", _TimeLoader)
            conn.adapters.register_loader("interval", _IntervalLoader)
        if not self.is_pooled and self.status is TransactionStatus.IDLE:
            for setting, style in STYLES.items():
                # The second part of DateStyle is the order of day and month in input, which stays as it is.
                if (conn.info.parameter_status(setting) or style).partition(",")[0] != style:
                    conn.execute("select set_config(%s, %s, false)", [setting, style])
        return conn


def load_time(text: str) -> datetime:
    """Parse a time in the ISO style. One beyond the years 1 to 9999 in UTC becomes the nearest within them."""
    if text == "infinity":
        return LATEST
    if text == "-infinity" or text.endswith(" BC"):
        return EARLIEST
    year = ISO_TIME.match(text)
    if year is None:
        raise _unreadable("DateStyle")
    if int(year[1]) > LATEST.year:
        return LATEST
    return min(max(datetime.fromisoformat(text), EARLIEST), LATEST)


def load_interval(text: str) -> timedelta:
    """Parse an interval in the postgres style. One that is too long for Python becomes the longest that it has.

    psycopg's loader trusts the style that the connection reports, which can be out of date behind a pooler. Its error
    for another style then cannot be told from that for an overflow.
    """
    longest = -timedelta(days=timedelta.max.days) if text.startswith("-") else timedelta(days=timedelta.max.days)
    if text.endswith("infinity"):
        return longest
    parts = INTERVAL.fullmatch(text)
    if parts is None:
        raise _unreadable("IntervalStyle")
    dates, sign, hours, minutes, seconds = parts.groups("0")
    days = sum(int(count) * DAYS[unit] for count, unit in re.findall(r"(\S+) (year|mon|day)", dates))
    clock = timedelta(hours=int(hours), minutes=int(minutes), seconds=float(seconds))
    try:
        return timedelta(days=days) + (-clock if sign == "-" else clock)
    except OverflowError:
        return longest


def _unreadable(setting: str) -> JobrunnerError:
    return JobrunnerError(
        f"behind a pooler, commands and the dashboard need the {setting} {STYLES[setting]}: connect directly, or use a"
        " login with that style; see docs/operate/connection-poolers.md#date-and-interval-styles"
    )


class _TimeLoader(Loader):
    def load(self, data: Buffer) -> datetime:
        return load_time(bytes(data).decode())


class _IntervalLoader(Loader):
    def load(self, data: Buffer) -> timedelta:
        return load_interval(bytes(data).decode())
