"""What an import and a reindex cost the database, and what the same work costs in plain SQL."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Event, Thread
from time import monotonic
from typing import Final, LiteralString
from uuid import UUID

from cities import TYPE, numbered_cities, register
from kit import Bench
from machine import precise_seconds
from paces import Pace, connect, follow
from psycopg import sql
from tables import Connection, number_of, settle

PAUSE_SECONDS: Final = 0.02  # between the statements of the reader and of the writer
ENTITY: Final = "tenant_id = %s and entity_type_id = %s and entity_key = %s"
READ: Final = "select attributes from mdm.ddm_entity where " + ENTITY
WRITE: Final = """update mdm.ddm_entity set attributes = attributes || '{"population": 1}' where """ + ENTITY
VECTOR: Final = """jsonb_to_tsvector('simple', jsonb_build_object({}), '["string", "numeric"]')"""
CREATE_STAGED: Final = "create table staged (import_id uuid, row_no int, entity_key text, attributes jsonb)"
UPSERT: Final = """
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes, search_vector)
    select %s, %s, s.entity_key, s.attributes, {} from staged s
    on conflict (tenant_id, entity_type_id, entity_key) do update
    set attributes = excluded.attributes, search_vector = excluded.search_vector
"""
UPDATE: Final = "update mdm.ddm_entity set search_vector = {}"
# Every city has a time zone, so this makes every vector stale.
MAKE_SEARCHABLE: Final = "update mdm.ddm_entity_type_attribute set searchable = true where attribute_key = 'timezone'"
IMPORTED: Final = "select rows_imported from mdm.aa_import"
REBUILT: Final = "select coalesce(max((value -> 'rows_rebuilt')::int), 0) from mdm.aa_job_step where job_id = {}"
CHECKSUM: Final = "select sum(hashtext(search_vector::text)) from mdm.ddm_entity"
WAL_BYTES: Final = "select pg_current_wal_insert_lsn() - '0/0'"
TABLE_BYTES: Final = "select pg_table_size('mdm.ddm_entity')"
TOTAL_BYTES: Final = "select pg_total_relation_size('mdm.ddm_entity')"

Scope = tuple[UUID, UUID]  # a tenant and type


@dataclass(slots=True)
class Cost:
    """What one piece of work cost the database, and what it left in `ddm_entity`."""

    cpu_seconds: float = 0.0
    wal_bytes: int = 0  # of the whole server
    table_bytes: int = 0
    total_bytes: int = 0  # with the indexes
    checksum: int = 0  # of what two ways of doing the work must agree on


@dataclass(frozen=True, slots=True)
class EntityJobs:
    """What was measured of an import, and of the reindexes of its entities."""

    import_pace: Pace
    import_cost: Cost
    no_change_cost: Cost  # of a reindex that finds every vector correct
    reindex_pace: Pace
    reindex_cost: Cost
    waits_before: dict[str, list[float]]  # the seconds of each statement of the reader and the writer
    waits_meanwhile: dict[str, list[float]]


def run_jobs(bench: Bench, rows: int, *, random_ids: bool) -> EntityJobs:
    """Import cities, reindex them with no change, and reindex them again so that every vector changes."""
    with _database(bench, random_ids) as (dsn, conn, scope):
        [(import_id,)] = conn.execute(
            "insert into mdm.aa_import (tenant_id, entity_type_id, status) values (%s, %s, 'uploading') returning id",
            scope,
        ).fetchall()
        with measuring(conn) as imported:
            imported.cpu_seconds = _stage(conn, "mdm.aa_import_row", import_id, rows)
            conn.execute("update mdm.aa_import set status = 'pending'")
            with bench.runner(dsn, kinds="bulk_import") as runner:
                import_pace = follow(conn, runner, lambda: number_of(conn, IMPORTED), rows)
            imported.cpu_seconds += import_pace.cpu_seconds

        with measuring(conn) as no_change:
            no_change.cpu_seconds = _reindex(bench, dsn, conn, rows).cpu_seconds
        with _reader_and_writer(dsn, scope, rows) as waits_before:
            Event().wait(1 if bench.quick else 5)
        conn.execute(MAKE_SEARCHABLE)
        with measuring(conn) as reindexed, _reader_and_writer(dsn, scope, rows) as waits_meanwhile:
            reindex_pace = _reindex(bench, dsn, conn, rows)
            reindexed.cpu_seconds = reindex_pace.cpu_seconds
        return EntityJobs(import_pace, imported, no_change, reindex_pace, reindexed, waits_before, waits_meanwhile)


def run_reindexes(bench: Bench, rows: int, vector_function: str | None) -> tuple[float, float]:
    """Return the database's CPU seconds for a reindex that changes no vector, and for one that changes all."""
    with _database(bench, random_ids=False) as (dsn, conn, scope):
        conn.execute("select mdm.set_search_vector_function(%s)", (vector_function,))
        conn.execute(CREATE_STAGED)
        _stage(conn, "staged", None, rows)
        conn.execute(sql.SQL(UPSERT).format(sql.NULL), scope)  # the trigger computes the vectors
        settle(conn)
        no_change = _reindex(bench, dsn, conn, rows)
        conn.execute(MAKE_SEARCHABLE)
        return no_change.cpu_seconds, _reindex(bench, dsn, conn, rows).cpu_seconds


def _reindex(bench: Bench, dsn: str, conn: Connection, rows: int) -> Pace:
    # For all tenants, so that the job of a changed attribute leaves its work to this one.
    [(job_id,)] = conn.execute("select mdm.request_reindex(null, %s)", (TYPE,)).fetchall()
    with bench.runner(dsn, kinds="reindex") as runner:
        return follow(conn, runner, lambda: number_of(conn, REBUILT.format(job_id)), rows)


def run_plain_sql(bench: Bench, rows: int, *, random_ids: bool) -> tuple[Cost, Cost]:
    """Return the cost of COPY with one upsert, and of one UPDATE of all vectors. Neither runs any code of ours."""
    with _database(bench, random_ids) as (_, conn, scope):
        conn.execute("drop trigger ddm_entity_search_vector on mdm.ddm_entity")
        conn.execute(CREATE_STAGED)
        with measuring(conn) as upserted:
            upserted.cpu_seconds = _stage(conn, "staged", None, rows) + _write_vectors(conn, UPSERT, scope)
        conn.execute(MAKE_SEARCHABLE)
        with measuring(conn) as updated:
            updated.cpu_seconds = _write_vectors(conn, UPDATE)
        return upserted, updated


@contextmanager
def _database(bench: Bench, random_ids: bool) -> Iterator[tuple[str, Connection, Scope]]:
    with bench.database() as dsn, connect(dsn) as conn:
        if random_ids:
            conn.execute("alter table mdm.ddm_entity alter column id set default gen_random_uuid()")
        yield dsn, conn, register(conn)


@contextmanager
def measuring(conn: Connection) -> Iterator[Cost]:
    """Start from a checkpoint, and fill in the block's cost, except for its CPU."""
    settle(conn)
    cost = Cost()
    wal_before = number_of(conn, WAL_BYTES)
    yield cost
    cost.wal_bytes = number_of(conn, WAL_BYTES) - wal_before
    cost.table_bytes = number_of(conn, TABLE_BYTES)
    cost.total_bytes = number_of(conn, TOTAL_BYTES)
    cost.checksum = number_of(conn, CHECKSUM)


def _write_vectors(conn: Connection, statement: LiteralString, scope: Scope | None = None) -> float:
    """Run a statement with the vector of the searchable attributes spelled out, and return the server's CPU seconds."""
    keys = conn.execute("select attribute_key from mdm.ddm_entity_type_attribute where searchable")
    pairs = sql.SQL(", ").join(sql.SQL("{0}, attributes -> {0}").format(key) for (key,) in keys)
    began = cpu_seconds(conn)
    conn.execute(sql.SQL(statement).format(sql.SQL(VECTOR).format(pairs)), scope)
    return cpu_seconds(conn) - began


def _stage(conn: Connection, table: LiteralString, import_id: UUID | None, rows: int) -> float:
    """Copy the cities to a table, and return the server's CPU seconds."""
    began = cpu_seconds(conn)
    statement = f"copy {table} (import_id, row_no, entity_key, attributes) from stdin"
    with conn.cursor() as cursor, cursor.copy(statement) as copy:
        for number, attributes in numbered_cities(rows):
            copy.write_row((import_id, number, str(number), attributes))
    return cpu_seconds(conn) - began


@contextmanager
def _reader_and_writer(dsn: str, scope: Scope, rows: int) -> Iterator[dict[str, list[float]]]:
    """Read and write random entities during the block, and collect the seconds that each statement takes."""
    waits: dict[str, list[float]] = {"reader": [], "writer": []}
    over = Event()

    def repeat(query: LiteralString, seconds: list[float]) -> None:
        with connect(dsn) as conn:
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


def cpu_seconds(conn: Connection) -> float:
    """Return the CPU that a connection's backend has used so far."""
    return precise_seconds(conn.info.backend_pid)
