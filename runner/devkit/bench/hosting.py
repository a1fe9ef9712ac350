"""Makes the local server behave like a hosted one: a round trip away, and with a synchronous standby."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Final

import psycopg
from kit import HERE, Bench
from tables import number_of, wait_until

from devkit.devserver import Server

SYNCHRONOUS: Final = "select count(*) from pg_stat_replication where sync_state = 'sync' and state = 'streaming'"


@contextmanager
def delay_proxy(bench: Bench, round_trip_seconds: float, *, port_offset: int = 1, sigma: float = 0) -> Iterator[Server]:
    """Start the proxy on a socket beside the server's, and yield the server as it is reached through it."""
    proxy = replace(bench.server, port=bench.server.port + port_offset)
    path, server_path = (each.socket_dir / f".s.PGSQL.{each.port}" for each in (proxy, bench.server))
    command = [sys.executable, str(HERE / "delay.py"), str(path), str(server_path), str(round_trip_seconds), str(sigma)]
    try:
        with bench.process(command, {}):
            wait_until(partial(_accepts_connections, proxy), 30, "the start of the delay proxy")
            yield proxy
    finally:
        path.unlink(missing_ok=True)


def _accepts_connections(server: Server) -> bool:
    return psycopg.pq.PGconn.ping(server.dsn("postgres").encode()) == psycopg.pq.Ping.OK


@contextmanager
def synchronous_standby(bench: Bench, round_trip_seconds: float) -> Iterator[None]:
    """Make every commit wait for a standby that is this far away.

    The standby is pg_receivewal, which confirms the WAL as a server would, but spends no CPU on replaying it. It
    writes to shared memory, so that it does not compete with the server for the disk.
    """
    program = bench.server.bin / "pg_receivewal"
    if not program.exists():
        raise SystemExit(f"bench: {bench.server.bin} has no pg_receivewal: set JOBRUNNER_PG_BIN to one that has")
    with (
        delay_proxy(bench, round_trip_seconds, port_offset=2) as proxy,
        TemporaryDirectory(prefix=bench.log.name, dir=bench.log.parent) as wal,
        bench.process([str(program), "--synchronous", "-D", wal, "-d", proxy.dsn("postgres")], {}) as standby,
        psycopg.connect(bench.server.dsn("postgres"), autocommit=True) as admin,
    ):
        try:
            admin.execute("alter system set synchronous_standby_names = 'pg_receivewal'")
            admin.execute("select pg_reload_conf()")
            wait_until(lambda: number_of(admin, SYNCHRONOUS) > 0, 30, "the start of the standby", poll_seconds=0.02)
            yield
        finally:
            admin.execute("alter system reset synchronous_standby_names")
            admin.execute("select pg_reload_conf()")
            standby.kill()


def statement_seconds(dsn: str, statement: str = "select 1", times: int = 200) -> float:
    """Return the median time of a statement, with its commit."""
    seconds = []
    with psycopg.connect(dsn, autocommit=True) as conn:
        for _ in range(times):
            began = perf_counter()
            conn.execute(statement.encode())
            seconds.append(perf_counter() - began)
    return median(seconds)
