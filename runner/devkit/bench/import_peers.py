"""Other tools that load the nightly file. Each fills a typed table of its own, and keeps no record of the rows."""

import csv
import io
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kit import Bench
from machine import ended_children_seconds, wal_bytes
from paces import connect
from queues import DLT, IMPORT_EXPORT, Queue, run_driver
from tables import Connection, number_of, settle, wait_until

LONGEST_LOAD_SECONDS: Final = 900
OTHER_SESSIONS: Final = """
    select count(*) from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()
"""


@dataclass(frozen=True, slots=True)
class Loader:
    """A peer, with its way to read the file."""

    peer: Queue
    title: str
    reader: str = "rows"


LOADERS: Final = (Loader(DLT, "dlt"), Loader(DLT, "dlt with Arrow", "arrow"), Loader(IMPORT_EXPORT, IMPORT_EXPORT.name))


def load_second_night(
    bench: Bench, loader: Loader, columns: Mapping[str, str], first: bytes, second: bytes
) -> tuple[float, int]:
    """Load both files. Return the second's CPU seconds in the peer and the database, and its bytes of WAL."""
    with bench.empty_database() as dsn, connect(dsn) as conn, TemporaryDirectory() as folder:
        path = Path(folder, "articles.csv")

        def load(file: bytes) -> None:
            path.write_bytes(file)
            run_driver(
                loader.peer,
                dsn,
                loader.reader,
                str(path),
                seconds=LONGEST_LOAD_SECONDS,
                BENCH_COLUMNS=json.dumps(columns),
            )
            wait_until(lambda: not number_of(conn, OTHER_SESSIONS), 30, f"the end of {loader.title}'s sessions")
            # The postmaster has a backend's CPU only once it has reaped it, and does that before it starts the next.
            connect(dsn).close()

        load(first)
        settle(conn)
        began, wal = _ended_seconds(conn), wal_bytes(conn)
        load(second)
        cost = _ended_seconds(conn) - began, wal_bytes(conn) - wal
        _check_prices(conn, loader, second)
    return cost


def _ended_seconds(conn: Connection) -> float:
    """Return the CPU of our own and the server's child processes that have ended."""
    [(pid_file,)] = conn.execute("select pg_read_file('postmaster.pid')").fetchall()
    return ended_children_seconds(os.getpid()) + ended_children_seconds(int(pid_file.split()[0]))


def _check_prices(conn: Connection, loader: Loader, file: bytes) -> None:
    expected = [(row["number"], Decimal(row["price"])) for row in csv.DictReader(io.StringIO(file.decode()))]
    stored = conn.execute("select number, price::numeric from shop.article").fetchall()
    if sorted(stored) != sorted(expected):
        raise SystemExit(f"bench: {loader.title} has stored other articles or prices than the file has")
