"""The workloads nightly and first-night: a wide file is imported with few changes, or for the first time."""

import csv
import io
import os
import random
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from functools import partial
from time import process_time
from typing import Any, Final

from cities import register
from entity_costs import Cost, Scope, cpu_seconds, measuring
from import_peers import LOADERS, load_second_night
from kit import HERE, Bench
from machine import precise_seconds
from paces import connect, follow
from queues import is_usable
from tables import Connection, number_of

TYPE: Final = "article"
KEY: Final = "number"
COLUMNS: Final = {
    **dict.fromkeys([KEY, "name", "description", "maker", "maker_number", "barcode", "category"], "text"),
    **dict.fromkeys(["colour", "material", "unit", "origin", "tariff_number"], "text"),
    **dict.fromkeys(["cost", "price", "tax_rate", "weight"], "decimal"),
    **dict.fromkeys(["length", "width", "stock", "pack_size"], "integer"),
    **dict.fromkeys(["is_active", "is_hazardous"], "boolean"),
    **dict.fromkeys(["valid_from", "valid_until"], "date"),
    "edited_at": "timestamp",
}
SEARCHABLE: Final = ("name", "maker", "maker_number", "barcode", "category")
PARTS: Final = ("screw", "nut", "washer", "anchor", "clamp", "bracket", "valve", "hinge", "spring", "bearing")
TRAITS: Final = ("galvanised", "stainless", "hardened", "painted", "insulated", "reinforced", "flexible", "polished")
USES: Final = ("for indoors and outdoors", "resists oil and acids", "fits without tools", "comes in a box", "reusable")
CHANGED_EVERY: Final = 50  # rows
UPSERT_TITLE: Final = "COPY and one upsert"
UPSERT: Final = """
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
    select %(tenant)s, %(type)s, s.entity_key, s.attributes
    from (select t.number, to_jsonb(t) from staged t offset 0) s (entity_key, attributes)
    left join mdm.ddm_entity e
      on e.tenant_id = %(tenant)s and e.entity_type_id = %(type)s and e.entity_key = s.entity_key
    where e.attributes is distinct from s.attributes
    on conflict (tenant_id, entity_type_id, entity_key) do update
    set attributes = excluded.attributes, updated_at = clock_timestamp()
"""
# A program of its own, so that an earlier commit can read the file. It prints its own CPU seconds, and its backend's.
CLIENT: Final = f"""
import io, sys, time, psycopg
from machine import precise_seconds
from jobrunner.kinds.bulk_import import import_file
file = io.BytesIO(sys.stdin.buffer.read())
with psycopg.connect(sys.argv[1], autocommit=True) as conn:
    client, database = time.process_time(), precise_seconds(conn.info.backend_pid)
    import_file(conn, file, tenant=sys.argv[2], entity_type="{TYPE}", key="{KEY}")
    print(time.process_time() - client, precise_seconds(conn.info.backend_pid) - database)
"""
IS_DONE: Final = "select count(*) from mdm.aa_import where status = 'done'"
# Like jsonb's equality, its hash takes 12.0 for the 12 that an import stores.
CHECKSUM: Final = "select sum(jsonb_hash(attributes) # hashtext(concat(entity_key, search_vector))) from mdm.ddm_entity"


@dataclass(frozen=True, slots=True)
class Cpu:
    """The CPU seconds of one load."""

    database: float
    programs: float  # the client that reads the file, and the runner


Load = Callable[[str, Connection, Scope, bytes], Cpu]


def nightly(bench: Bench, rows: int, *, is_first: bool) -> None:
    """Take turns with plain SQL and the commits of --against, and report the medians of the first or second night."""
    loaders = [loader for loader in LOADERS if not is_first and is_usable(bench, loader.peer)]
    files = [_file(rows, has_changes=has_changes) for has_changes in (False, True)] if loaders else []
    night = partial(_night, bench, rows, is_first=is_first)
    systems: dict[str, Callable[[], Any]] = {
        commit or "import": partial(night, partial(_import, bench, commit), commit)
        for commit in ("", *bench.options.against)
    }
    systems[UPSERT_TITLE] = partial(night, _upsert, "")
    systems |= {loader.title: partial(load_second_night, bench, loader, COLUMNS, *files) for loader in loaders}
    # The runner's start is timed, so let it compile its modules first. The peers do that in their first night.
    for commit in ("", *bench.options.against):
        _night(bench, CHANGED_EVERY, partial(_import, bench, commit), commit, is_first=is_first)
    costs = bench.alternate(systems)
    of_peers = {loader.title: costs.pop(loader.title) for loader in loaders}
    if len({cost.checksum for runs in costs.values() for _, cost in runs}) > 1:
        raise SystemExit("bench: the import and plain SQL have stored different entities")
    measure = f"{rows:,} new articles" if is_first else f"{rows:,} articles again, {1 / CHANGED_EVERY:.0%} changed"
    total = {name: [cpu.database + cpu.programs for cpu, _ in runs] for name, runs in costs.items()}
    database = {name: [cpu.database for cpu, _ in runs] for name, runs in costs.items()}
    wal = {name: [cost.wal_bytes / rows / 1000 for _, cost in runs] for name, runs in costs.items()}
    for limit in (UPSERT_TITLE, *bench.options.against):
        bench.report("platform", f"{measure}: all CPU", total["import"], "s", total[limit], limit)
        bench.report("platform", f"{measure}: database CPU", database["import"], "s", database[limit], limit)
        bench.report("platform", f"{measure}: WAL", wal["import"], "kB/row", wal[limit], limit)
    for name, runs in of_peers.items():
        cpu_of_peer = [seconds for seconds, _ in runs]
        wal_of_peer = [wal_bytes / rows / 1000 for _, wal_bytes in runs]
        bench.report("platform", f"{measure}, {name}: all CPU", cpu_of_peer, "s", total["import"], "the import")
        bench.report("platform", f"{measure}, {name}: WAL", wal_of_peer, "kB/row", wal["import"], "the import")


def _night(bench: Bench, rows: int, load: Load, commit: str, *, is_first: bool) -> tuple[Cpu, Cost]:
    """Measure a load. Unless it is the first, plain SQL has stored the articles of the night before."""
    with bench.database(commit) as dsn, connect(dsn) as conn:
        scope = register(conn, TYPE, COLUMNS, SEARCHABLE)
        if not is_first:
            _upsert(dsn, conn, scope, _file(rows, has_changes=False))
        file = _file(rows, has_changes=True)
        [(first_night,)] = conn.execute("select clock_timestamp()").fetchall()
        with measuring(conn) as cost:
            cpu = load(dsn, conn, scope, file)
        cost.checksum = number_of(conn, CHECKSUM)
        written = conn.execute("select from mdm.ddm_entity where updated_at > %s", (first_night,)).rowcount
    changed = rows if is_first else rows // CHANGED_EVERY
    if written != changed:
        raise SystemExit(f"bench: {written} entities were written, but {changed} have changed")
    return cpu, cost


def _import(bench: Bench, commit: str, dsn: str, conn: Connection, scope: Scope, file: bytes) -> Cpu:
    environ = {**os.environ, "PYTHONPATH": f"{bench.sources(commit)}:{HERE}"}
    printed = subprocess.check_output([sys.executable, "-c", CLIENT, dsn, str(scope[0])], input=file, env=environ)
    client_seconds, staging_seconds = map(float, printed.split())
    with bench.runner(dsn, kinds="bulk_import", commit=commit) as runner:
        pace = follow(conn, runner, lambda: number_of(conn, IS_DONE), 1)
        return Cpu(staging_seconds + pace.cpu_seconds, client_seconds + precise_seconds(runner.pid))


def _upsert(_dsn: str, conn: Connection, scope: Scope, file: bytes) -> Cpu:
    """Copy the file to a typed temporary table, and write the rows that differ."""
    columns = ", ".join(f"{name} {data_type}" for name, data_type in COLUMNS.items())
    database_began = cpu_seconds(conn)
    client_began = process_time()
    with conn.transaction(), conn.cursor() as cursor:
        cursor.execute(f"create temporary table staged ({columns}) on commit drop")
        with cursor.copy("copy staged from stdin (format csv, header)") as copy:
            copy.write(file)
        cursor.execute("set local jit = off")
        cursor.execute(UPSERT, {"tenant": scope[0], "type": scope[1]})
    return Cpu(cpu_seconds(conn) - database_began, process_time() - client_began)


def _file(count: int, *, has_changes: bool) -> bytes:
    text = io.StringIO()
    writer = csv.DictWriter(text, list(COLUMNS))
    writer.writeheader()
    writer.writerows(_articles(count, has_changes=has_changes))
    return text.getvalue().encode()


def _articles(count: int, *, has_changes: bool) -> Iterator[dict[str, Any]]:
    """Generate the same articles in each call, with some blank values. A change is a new price."""
    rng = random.Random(1)

    def mostly(value: object) -> object:
        return value if rng.random() < 0.8 else None

    for number in range(1, count + 1):
        part = rng.choice(PARTS)
        cost = round(rng.uniform(0.1, 500), 2)
        since = date(2015, 1, 1) + timedelta(rng.randrange(4000))
        yield {
            KEY: f"ART-{100_000 + number}",
            "name": f"{rng.choice(TRAITS)} {part} M{rng.randrange(3, 24)}x{5 * rng.randrange(2, 40)}",
            "description": mostly(f"A {part}: {', '.join(rng.sample(USES, rng.randrange(2, 6)))}."),
            "maker": f"Maker {rng.randrange(160)} Ltd",
            "maker_number": f"{rng.choice('ABKMRST')}{rng.randrange(10, 99)}-{rng.randrange(10_000, 99_999)}",
            "barcode": mostly(f"40{rng.randrange(10**11):011}"),
            "category": f"Hardware / {part.title()}s",
            "colour": mostly(rng.choice(["green", "white", "black", "silver"])),
            "material": mostly(rng.choice(["steel", "brass", "PVC"])),
            "unit": rng.choice(["piece", "m", "pack"]),
            "origin": rng.choice(["DE", "CN", "PL", "IT"]),
            "tariff_number": mostly(str(73_180_000 + rng.randrange(300))),
            "cost": cost,
            "price": round(cost * 1.45 + (has_changes and number % CHANGED_EVERY == 0), 2),
            "tax_rate": rng.choice([5.5, 19, 21]),
            "weight": mostly(round(rng.uniform(0.01, 20), 2)),
            "length": mostly(rng.randrange(5, 2000)),
            "width": mostly(rng.randrange(5, 500)),
            "stock": rng.randrange(5000),
            "pack_size": rng.choice([1, 10, 50, 100]),
            "is_active": str(rng.random() < 0.9).lower(),
            "is_hazardous": str(rng.random() < 0.03).lower(),
            "valid_from": since.isoformat(),
            "valid_until": mostly((since + timedelta(3000)).isoformat()),
            "edited_at": (datetime(2024, 1, 1) + timedelta(minutes=rng.randrange(10**6))).isoformat(),
        }
