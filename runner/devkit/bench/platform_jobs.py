"""The scenario platform: an import, a reindex and webhooks at a platform's size, each with a real runner."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Event, Thread
from time import monotonic
from typing import Any, Final, LiteralString
from uuid import UUID

import psycopg
from cities import TYPE, numbered_cities, register
from endpoint import endpoint
from kit import Bench
from machine import precise_seconds
from paces import OWN_NAME, Pace, follow
from psycopg import sql
from tables import Connection, settle

PAUSE_SECONDS: Final = 0.02  # between the statements of the reader and of the writer
SECRET: Final = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3"
EVENTS_A_COMMIT: Final = 10
ENTITY: Final = "tenant_id = %s and entity_type_id = %s and entity_key = %s"
READ: Final = "select attributes from mdm.ddm_entity where " + ENTITY
WRITE: Final = """update mdm.ddm_entity set attributes = attributes || '{"population": 1}' where """ + ENTITY
UPSERT: Final = """
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
    select %s, %s, s.entity_key, s.attributes from staged s
    on conflict (tenant_id, entity_type_id, entity_key) do update set attributes = excluded.attributes
"""
UPDATE: Final = """
    update mdm.ddm_entity
    set search_vector = jsonb_to_tsvector('simple', jsonb_build_object({}), '["string", "numeric"]')
"""
# Every city has a time zone, so this makes every vector stale.
MAKE_SEARCHABLE: Final = "update mdm.ddm_entity_type_attribute set searchable = true where attribute_key = 'timezone'"
IMPORTED: Final = "select rows_imported from mdm.aa_import"
REBUILT: Final = "select coalesce(max((value -> 'rows_rebuilt')::int), 0) from mdm.aa_job_step where name = 'reindex'"
CHECKSUM: Final = "select sum(hashtext(search_vector::text)) from mdm.ddm_entity"

Scope = tuple[UUID, UUID]  # a tenant and type


@dataclass(frozen=True, slots=True)
class EntityJobs:
    """What was measured of an import, and of the reindex of its entities."""

    staging_cpu_seconds: float
    imported: Pace
    reindexed: Pace
    checksum: int
    waits_before: dict[str, list[float]]  # the seconds of each statement of the reader and the writer
    waits_meanwhile: dict[str, list[float]]


def platform(bench: Bench) -> None:
    """Run each job at a tenth of its size and in full, and do the same work with plain SQL."""
    rows = 20_000 if bench.quick else 1_000_000
    events = rows // 5
    small = _import_and_reindex(bench, rows // 10)
    large = _import_and_reindex(bench, rows)
    upsert_seconds, update_seconds, checksum = _plain_sql(bench, rows)
    if checksum != large.checksum:
        raise SystemExit("bench: the reindex and the plain UPDATE have made different vectors")

    _report_pace(bench, "import", "rows", large.imported, small.imported)
    cpu_seconds = large.staging_cpu_seconds + large.imported.cpu_seconds
    bench.report("platform", "import: database CPU", cpu_seconds, "s", upsert_seconds, "COPY and one upsert")
    _report_pace(bench, "reindex", "rows", large.reindexed, small.reindexed)
    bench.report("platform", "reindex: database CPU", large.reindexed.cpu_seconds, "s", update_seconds, "one UPDATE")
    for who, waits in large.waits_meanwhile.items():
        bench.times("platform", f"reindex: a {who}", waits, 50, 95, 100, of=large.waits_before[who], limit="before")
    _report_pace(bench, "webhooks", "events", _deliver(bench, events), _deliver(bench, events // 10))


def _report_pace(bench: Bench, job: str, items: str, large: Pace, small: Pace) -> None:
    unit = f"{items}/s"
    bench.report("platform", f"{job}: {large.progress[-1]:,} {items}", large.rate(), unit)
    bench.report("platform", f"{job}: last tenth", large.rate(0.9, 1), unit, large.rate(0, 0.1), "first tenth")
    bench.report("platform", f"{job}: the runner's peak memory", large.peak_mb, "MB", small.peak_mb, "at a tenth")
    bench.report("platform", f"{job}: longest transaction", large.longest_transaction_seconds * 1000, "ms")


def _import_and_reindex(bench: Bench, rows: int) -> EntityJobs:
    with bench.database() as dsn, _connect(dsn) as conn:
        scope = register(conn)
        [(import_id,)] = conn.execute(
            "insert into mdm.aa_import (tenant_id, entity_type_id, status) values (%s, %s, 'uploading') returning id",
            scope,
        ).fetchall()
        staging_seconds = _stage(conn, "mdm.aa_import_row", import_id, rows)
        conn.execute("update mdm.aa_import set status = 'pending'")
        with bench.runner(dsn, kinds="bulk_import") as runner:
            imported = follow(conn, runner, lambda: _number(conn, IMPORTED), rows)

        settle(conn)
        with _reader_and_writer(dsn, scope, rows) as waits_before:
            Event().wait(1 if bench.quick else 10)
        conn.execute(MAKE_SEARCHABLE)
        conn.execute("select mdm.request_reindex(%s, %s)", (scope[0], TYPE))
        with _reader_and_writer(dsn, scope, rows) as waits_meanwhile, bench.runner(dsn, kinds="reindex") as runner:
            reindexed = follow(conn, runner, lambda: _number(conn, REBUILT), rows)
        return EntityJobs(staging_seconds, imported, reindexed, _number(conn, CHECKSUM), waits_before, waits_meanwhile)


def _plain_sql(bench: Bench, rows: int) -> tuple[float, float, int]:
    """Return the CPU seconds of COPY with an upsert, those of an UPDATE of all vectors, and the vectors' checksum."""
    with bench.database() as dsn, _connect(dsn) as conn:
        scope = register(conn)
        conn.execute("create table staged (import_id uuid, row_no int, entity_key text, attributes jsonb)")
        upsert_seconds = _stage(conn, "staged", None, rows)
        conn.execute("set plan_cache_mode = force_generic_plan")  # for the trigger, as in the import
        began = _cpu_seconds(conn)
        conn.execute(UPSERT, scope)
        upsert_seconds += _cpu_seconds(conn) - began

        settle(conn)
        conn.execute(MAKE_SEARCHABLE)
        keys = conn.execute("select attribute_key from mdm.ddm_entity_type_attribute where searchable")
        pairs = sql.SQL(", ").join(sql.SQL("{0}, attributes -> {0}").format(key) for (key,) in keys)
        began = _cpu_seconds(conn)
        conn.execute(sql.SQL(UPDATE).format(pairs))
        return upsert_seconds, _cpu_seconds(conn) - began, _number(conn, CHECKSUM)


def _stage(conn: Connection, table: LiteralString, import_id: UUID | None, rows: int) -> float:
    """Copy the cities to a table, and return the server's CPU seconds."""
    began = _cpu_seconds(conn)
    statement = f"copy {table} (import_id, row_no, entity_key, attributes) from stdin"
    with conn.cursor() as cursor, cursor.copy(statement) as copy:
        for number, attributes in numbered_cities(rows):
            copy.write_row((import_id, number, str(number), attributes))
    return _cpu_seconds(conn) - began


def _deliver(bench: Bench, events: int) -> Pace:
    with endpoint() as consumer, bench.database() as dsn, _connect(dsn) as conn:
        _add_events(conn, consumer.port, events)
        with bench.runner(dsn, kinds="outbox_dispatch", environ={"JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.1"}) as runner:
            pace = follow(conn, runner, lambda: consumer.posts, events)
        delivered = _number(conn, "select count(*) from mdm.aa_webhook_delivery where status = 'delivered'")
    if not events == delivered == consumer.posts:
        raise SystemExit(f"bench: {events} events, {delivered} delivered, {consumer.posts} posts")
    return pace


def _add_events(conn: Connection, port: int, events: int) -> None:
    """Add an endpoint, and write its events as business transactions do, some in each commit."""
    [(tenant,)] = conn.execute("insert into mdm.aa_tenant (id) values (gen_random_uuid()) returning id").fetchall()
    conn.execute(
        "insert into mdm.aa_webhook_endpoint (tenant_id, url, secret) values (%s, %s, %s)",
        (tenant, f"http://127.0.0.1:{port}/hook", SECRET),
    )
    for _ in range(events // EVENTS_A_COMMIT):
        conn.execute(
            """insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, object_id, payload)
               select %s, 'entity.updated', 'entity', n::text, jsonb_build_object('n', n)
               from generate_series(1, %s) n""",
            (tenant, EVENTS_A_COMMIT),
        )
    settle(conn)


@contextmanager
def _reader_and_writer(dsn: str, scope: Scope, rows: int) -> Iterator[dict[str, list[float]]]:
    """Read and write random entities during the block, and collect the seconds that each statement takes."""
    waits: dict[str, list[float]] = {"reader": [], "writer": []}
    over = Event()

    def repeat(query: LiteralString, seconds: list[float]) -> None:
        with _connect(dsn) as conn:
            while not over.wait(PAUSE_SECONDS):
                began = monotonic()
                conn.execute(query, (*scope, str(random.randint(1, rows))))
                seconds.append(monotonic() - began)

    threads = [Thread(target=repeat, args=task) for task in ((READ, waits["reader"]), (WRITE, waits["writer"]))]
    for thread in threads:
        thread.start()
    try:
        yield waits
    finally:
        over.set()
        for thread in threads:
            thread.join()


def _connect(dsn: str) -> psycopg.Connection[Any]:
    return psycopg.connect(dsn, autocommit=True, application_name=OWN_NAME)


def _cpu_seconds(conn: Connection) -> float:
    return precise_seconds(conn.info.backend_pid)


def _number(conn: Connection, query: LiteralString) -> int:
    [(number,)] = conn.execute(query).fetchall()
    return int(number)
