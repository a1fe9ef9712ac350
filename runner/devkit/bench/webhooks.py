"""The scenario webhooks: deliveries a second by a real jobrunner with 4 slots to an endpoint on this machine."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from functools import partial
from time import sleep
from typing import Any, Final

import psycopg
from endpoint import endpoint
from kit import Bench
from tables import settle

SECRET: Final = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3"
EVENTS_A_COMMIT: Final = 10
SILENT_ENDPOINTS: Final = 50
SILENT_EVENTS: Final = 130


def webhooks(bench: Bench) -> None:
    """Events to one endpoint: with the defaults, with more concurrent posts, and beside endpoints that never answer."""
    events = 500 if bench.quick else 5_000
    deliver = partial(_deliver, bench, events)
    runs = bench.alternate(
        {
            "default": partial(deliver, {}),
            "32 posts at a time": partial(deliver, {"JOBRUNNER_WEBHOOK_PER_ENDPOINT": "32"}),
            f"beside {SILENT_ENDPOINTS} silent endpoints": partial(deliver, {}, SILENT_ENDPOINTS),
        }
    )
    default = runs.pop("default")
    bench.report("webhooks", f"{events:,} events, 8 posts at a time", default, "posts/s")
    for name, rates in runs.items():
        bench.report("webhooks", name, rates, "posts/s", default, "8 posts at a time")


def _deliver(bench: Bench, events: int, settings: Mapping[str, str], silent_endpoints: int = 0) -> float:
    """Write the events, then let one process deliver them; deliveries a second, from the first claim to the last."""
    with (
        endpoint() as consumer,
        socket.create_server(("127.0.0.1", 0), backlog=1024) as silent,
        bench.database() as dsn,
        psycopg.connect(dsn, autocommit=True) as conn,
    ):
        if silent_endpoints:
            add_events(conn, silent.getsockname()[1], silent_endpoints, SILENT_EVENTS)
        add_events(conn, consumer.port, 1, events)
        environ = {"JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.1", **settings}
        with bench.runner(dsn, "--drain", kinds="outbox_dispatch", environ=environ) as process:
            while consumer.posts < events and process.poll() is None:
                sleep(0.1)
            silent.close()
            process.wait(600)
        [(delivered, seconds)] = conn.execute(
            """select count(*) filter (where d.status = 'delivered'),
                 extract(epoch from max(d.completed_at) - (
                   select min(j.claimed_at) from mdm.aa_job j where j.job_kind = 'outbox_dispatch'))::float8
               from mdm.aa_webhook_delivery d"""
        ).fetchall()
    if delivered != events or consumer.posts != events:
        raise SystemExit(f"bench: {events} events, {delivered} delivered, {consumer.posts} posts")
    return float(events / seconds)


def add_events(conn: psycopg.Connection[Any], port: int, endpoints: int, events: int) -> None:
    """Write the events as business transactions do, some in each commit."""
    [(tenant,)] = conn.execute("insert into mdm.aa_tenant (id) values (gen_random_uuid()) returning id").fetchall()
    conn.execute(
        "insert into mdm.aa_webhook_endpoint (tenant_id, url, secret) select %s, %s, %s from generate_series(1, %s)",
        (tenant, f"http://127.0.0.1:{port}/hook", SECRET, endpoints),
    )
    for _ in range(events // EVENTS_A_COMMIT):
        conn.execute(
            """insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, object_id, payload)
               select %s, 'entity.updated', 'entity', n::text, jsonb_build_object('n', n)
               from generate_series(1, %s) n""",
            (tenant, EVENTS_A_COMMIT),
        )
    settle(conn)
