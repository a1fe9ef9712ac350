"""The scenario chunks: imports and reindexes over a distant line, beside each other, and beside GIN indexes."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from time import monotonic, sleep
from typing import Final
from uuid import UUID

from entity_costs import IMPORTED, REBUILT, WAL_BYTES, Scope
from hosting import delay_proxy
from kit import Bench
from paces import SAMPLE_SECONDS, connect, follow
from psycopg import sql
from tables import Connection, number_of, settle, wait_until

PARTS: Final = ("varying-line", "import-of-changes", "gin-indexes")
ROUND_TRIP_SECONDS: Final = 0.06
SIGMA: Final = 0.5
NARROW: Final = 6  # attributes
WIDE: Final = 30
# A name of three words that few entities share, and attributes with 50 values each.
ATTRIBUTES: Final = """(
    select jsonb_object_agg('a' || a, 'v' || abs(hashtext(concat(n, '/', a)) %% 50))
      || jsonb_build_object('a1', concat_ws(' ', left(md5(n::text), 8), left(md5(n || 'b'), 4), %(word)s::text))
    from generate_series(1, %(width)s) a)"""
GIN_ON_ATTRIBUTES: Final = (
    "create index on mdm.ddm_entity using gin (attributes jsonb_path_ops) where entity_type_id = {}"
)
PLAIN_SEARCH_INDEX: Final = "alter index mdm.ix_ddm_entity_search_vector reset (gin_pending_list_limit)"
MERGE_PENDING_LISTS: Final = """
    select gin_clean_pending_list(c.oid) from pg_index i join pg_class c on c.oid = i.indexrelid
    where i.indrelid = 'mdm.ddm_entity'::regclass and c.relam = (select oid from pg_am where amname = 'gin')"""


def chunks(bench: Bench) -> None:
    """Run each workload with the working tree, and with the commits of --against."""
    parts = [part for part in PARTS if part in bench.options.workloads] or PARTS
    rows = bench.options.rows or (3000 if bench.quick else 20_000)
    if "varying-line" in parts:
        for commit in ("", *bench.options.against):
            lines = bench.alternate(
                {sigma: partial(_reindex_afar, bench, 2 * rows, sigma, commit) for sigma in (0, SIGMA)}
            )
            measure = f"reindex over a varying line, {commit}".removesuffix(", ")
            bench.report("chunks", measure, lines[SIGMA], "rows/s", lines[0], "steady line")
    if "import-of-changes" in parts:
        for name, has_reindex in (("alone", False), ("beside a reindex", True)):
            _compare(
                bench, partial(_import_changes, bench, rows, has_reindex), {f"import of changes, {name}": "rows/s"}
            )
    if "gin-indexes" in parts:
        units = {"WAL": "kB/row", "longest transaction": "ms"}
        measures = {
            f"GIN indexes, {job}: {name}": unit for job in ("import", "reindex") for name, unit in units.items()
        }
        _compare(bench, partial(_write_beside_gin_indexes, bench, rows // 2), measures)


def _compare(bench: Bench, run: Callable[[str], list[float]], units: dict[str, str]) -> None:
    """Take turns with the commits of --against. A run returns one value for each measure in `units`."""
    runs = bench.alternate({commit: partial(run, commit) for commit in ("", *bench.options.against)})
    for at, (measure, unit) in enumerate(units.items()):
        values = {commit: [each[at] for each in found] for commit, found in runs.items()}
        for commit in bench.options.against or ("",):
            bench.report("chunks", measure, values[""], unit, values[commit] if commit else None, commit)


def _reindex_afar(bench: Bench, rows: int, sigma: float, commit: str) -> float:
    """Return the rows a second of a reindex. It is cut off, because chunks of one row would take hours."""
    with (
        _database(bench, commit, NARROW) as (_, conn, scope),
        delay_proxy(bench, ROUND_TRIP_SECONDS, sigma=sigma) as far,
    ):
        _insert(conn, scope, rows, NARROW)
        rebuilt = _request_reindex(conn)
        with bench.runner(far.dsn(conn.info.dbname), kinds="reindex", commit=commit):
            wait_until(lambda: rebuilt() > 0, 60, "the first chunk", poll_seconds=SAMPLE_SECONDS)
            first = rebuilt()
            began = monotonic()
            while rebuilt() < rows and monotonic() - began < (3 if bench.quick else 20):
                sleep(SAMPLE_SECONDS)
            return (rebuilt() - first) / (monotonic() - began)


def _import_changes(bench: Bench, rows: int, has_reindex: bool, commit: str) -> list[float]:
    """Return the rows a second of an import that changes every entity. Random IDs make a reindex cross every chunk."""
    with _database(bench, commit, NARROW) as (dsn, conn, scope):
        conn.execute("alter table mdm.ddm_entity alter column id set default gen_random_uuid()")
        _insert(conn, scope, rows, NARROW)
        _upload(conn, scope, rows, NARROW)
        if has_reindex:
            _request_reindex(conn)
        with bench.runner(dsn, kinds="bulk_import,reindex", commit=commit) as runner:
            return [follow(conn, runner, lambda: number_of(conn, IMPORTED), rows).rate()]


def _write_beside_gin_indexes(bench: Bench, rows: int, commit: str) -> list[float]:
    """Return the WAL for each row and the longest transaction of an import, and then those of a reindex."""
    with _database(bench, commit, WIDE) as (dsn, conn, scope):
        conn.execute(sql.SQL(GIN_ON_ATTRIBUTES).format(scope[1]))
        conn.execute(PLAIN_SEARCH_INDEX)

        def measure(kind: str, progress: Callable[[], int]) -> list[float]:
            settle(conn)
            before = number_of(conn, WAL_BYTES)
            with bench.runner(dsn, kinds=kind, commit=commit) as runner:
                pace = follow(conn, runner, progress, rows)
            conn.execute(MERGE_PENDING_LISTS)
            return [(number_of(conn, WAL_BYTES) - before) / rows / 1000, pace.longest_transaction_seconds * 1000]

        _upload(conn, scope, rows, WIDE)
        imported = measure("bulk_import", lambda: number_of(conn, IMPORTED))
        return imported + measure("reindex", _request_reindex(conn))


@contextmanager
def _database(bench: Bench, commit: str, width: int) -> Iterator[tuple[str, Connection, Scope]]:
    """Yield a database with a type of `width` attributes, of which the first is searchable."""
    with bench.database(commit) as dsn, connect(dsn) as conn:
        tenant, type_id = (
            _new_id(conn, statement)
            for statement in (
                "insert into mdm.aa_tenant (id) values (gen_random_uuid()) returning id",
                "insert into mdm.ddm_entity_type (type_key) values ('item') returning id",
            )
        )
        conn.execute(
            """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable)
               select %s, 'a' || a, 'text', a = 1 from generate_series(1, %s) a""",
            (type_id, width),
        )
        yield dsn, conn, (tenant, type_id)


def _new_id(conn: Connection, statement: str, params: Scope | None = None) -> UUID:
    [(new_id,)] = conn.execute(statement.encode(), params).fetchall()
    return UUID(str(new_id))


def _insert(conn: Connection, scope: Scope, rows: int, width: int) -> None:
    conn.execute(
        f"""insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
            select %(tenant)s, %(type)s, n::text, {ATTRIBUTES} from generate_series(1, %(rows)s) n""",
        {"tenant": scope[0], "type": scope[1], "rows": rows, "width": width, "word": "stored"},
    )
    settle(conn)


def _upload(conn: Connection, scope: Scope, rows: int, width: int) -> None:
    with conn.transaction():
        import_id = _new_id(
            conn, "insert into mdm.aa_import (tenant_id, entity_type_id) values (%s, %s) returning id", scope
        )
        conn.execute(
            f"""insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
                select %(import)s, n, n::text, {ATTRIBUTES} from generate_series(1, %(rows)s) n""",
            {"import": import_id, "rows": rows, "width": width, "word": "imported"},
        )


def _request_reindex(conn: Connection) -> Callable[[], int]:
    """Make every vector stale, request a reindex, and return a function that reads its progress."""
    conn.execute("update mdm.ddm_entity_type_attribute set searchable = true where attribute_key = 'a2'")
    # For all tenants, so that the job of the changed attribute leaves its work to this one.
    [(job_id,)] = conn.execute("select mdm.request_reindex(null, 'item')").fetchall()
    return lambda: number_of(conn, REBUILT.format(job_id))
