"""The workload nightly: a wide file is imported again with few changes, beside COPY and one upsert."""

import csv
import io
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from functools import partial
from time import process_time
from typing import Any, Final

from cities import register
from entity_costs import Cost, Scope, cpu_seconds, measuring
from import_peers import LOADERS, load_second_night
from kit import Bench
from machine import precise_seconds
from paces import connect, follow
from queues import is_usable
from tables import Connection, number_of

from jobrunner.kinds.bulk_import import import_file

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
IS_DONE: Final = "select count(*) from mdm.aa_import where status = 'done'"
# Like jsonb's equality, its hash takes 12.0 for the 12 that an import stores.
CHECKSUM: Final = "select sum(jsonb_hash(attributes) # hashtext(concat(entity_key, search_vector))) from mdm.ddm_entity"


@dataclass(frozen=True, slots=True)
class Cpu:
    """The CPU seconds of one load."""

    database: float
    programs: float  # the client that reads the file, and the runner


Load = Callable[[str, Connection, Scope, bytes], Cpu]


def nightly(bench: Bench, rows: int) -> None:
    """Take turns with plain SQL, and report the medians of the second night."""
    loads: dict[str, Load] = {"import": partial(_import, bench), "upsert": _upsert}
    loaders = [loader for loader in LOADERS if is_usable(bench, loader.peer)]
    files = [_file(rows, has_changes=has_changes) for has_changes in (False, True)] if loaders else []
    systems: dict[str, Callable[[], Any]] = {
        name: partial(_second_night, bench, rows, load) for name, load in loads.items()
    }
    systems |= {loader.title: partial(load_second_night, bench, loader, COLUMNS, *files) for loader in loaders}
    # The runner's start is timed, so let it compile its modules first. The peers do that in their first night.
    _second_night(bench, CHANGED_EVERY, loads["import"])
    costs = bench.alternate(systems)
    of_peers = {loader.title: costs.pop(loader.title) for loader in loaders}
    if len({cost.checksum for runs in costs.values() for _, cost in runs}) > 1:
        raise SystemExit("bench: the import and plain SQL have stored different entities")
    measure = f"{rows:,} articles again, {1 / CHANGED_EVERY:.0%} changed"
    limit = "COPY and one upsert"
    total = {name: [cpu.database + cpu.programs for cpu, _ in runs] for name, runs in costs.items()}
    database = {name: [cpu.database for cpu, _ in runs] for name, runs in costs.items()}
    wal = {name: [cost.wal_bytes / rows / 1000 for _, cost in runs] for name, runs in costs.items()}
    bench.report("platform", f"{measure}: all CPU", total["import"], "s", total["upsert"], limit)
    bench.report("platform", f"{measure}: database CPU", database["import"], "s", database["upsert"], limit)
    bench.report("platform", f"{measure}: WAL", wal["import"], "kB/row", wal["upsert"], limit)
    for name, runs in of_peers.items():
        cpu_of_peer = [seconds for seconds, _ in runs]
        wal_of_peer = [wal_bytes / rows / 1000 for _, wal_bytes in runs]
        bench.report("platform", f"{measure}, {name}: all CPU", cpu_of_peer, "s", total["import"], "the import")
        bench.report("platform", f"{measure}, {name}: WAL", wal_of_peer, "kB/row", wal["import"], "the import")


def _second_night(bench: Bench, rows: int, load: Load) -> tuple[Cpu, Cost]:
    """Store the first night's articles with plain SQL, and measure the load of the second night's."""
    with bench.database() as dsn, connect(dsn) as conn:
        scope = register(conn, TYPE, COLUMNS, SEARCHABLE)
        _upsert(dsn, conn, scope, _file(rows, has_changes=False))
        file = _file(rows, has_changes=True)
        [(first_night,)] = conn.execute("select clock_timestamp()").fetchall()
        with measuring(conn) as cost:
            cpu = load(dsn, conn, scope, file)
        cost.checksum = number_of(conn, CHECKSUM)
        written = conn.execute("select from mdm.ddm_entity where updated_at > %s", (first_night,)).rowcount
    if written != rows // CHANGED_EVERY:
        raise SystemExit(f"bench: {written} entities were written, but {rows // CHANGED_EVERY} have changed")
    return cpu, cost


def _import(bench: Bench, dsn: str, conn: Connection, scope: Scope, file: bytes) -> Cpu:
    database_began = cpu_seconds(conn)
    client_began = process_time()
    import_file(conn, io.BytesIO(file), tenant=scope[0], entity_type=TYPE, key=KEY)
    client_seconds = process_time() - client_began
    staging_seconds = cpu_seconds(conn) - database_began
    with bench.runner(dsn, kinds="bulk_import") as runner:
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
