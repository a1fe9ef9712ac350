"""The scenario import-file: `jobrunner import` of a large CSV file, against a bare csv and COPY loop."""

from __future__ import annotations

import csv
import json
import subprocess
import sys
from datetime import date, timedelta
from itertools import cycle, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Final

import psycopg
from imports import TYPE, register
from kit import Bench

from devkit.demo.data import entities

COLUMNS: Final = ("name", "country", "population", "latitude", "longitude")
# A child inherits its parent's peak memory, so a small process starts the command and reports the peak in KiB.
MEASURE: Final = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""


def import_file(bench: Bench) -> None:
    """Stage real cities with two text columns, three numbers and a day-first date."""
    count = 10_000 if bench.quick else 1_000_000
    peaks: list[float] = []
    with TemporaryDirectory() as folder:
        path = Path(folder, "cities.csv")
        _write(path, count)
        runs = bench.alternate(
            {"ours": lambda: _command(bench, path, count, peaks), "bare": lambda: _bare(bench, path, count)}
        )
    bench.report("import-file", f"{count:,} CSV rows staged", runs["ours"], "rows/s", runs["bare"], "csv and COPY")
    bench.report("import-file", "peak memory", peaks, "MB")


def _write(path: Path, count: int) -> None:
    cities = [[one.attributes[name] for name in COLUMNS] for one in entities() if one.type_key == TYPE]
    days = [f"{date(2000, 1, 1) + timedelta(days):%d.%m.%Y}" for days in range(9000)]
    rows = enumerate(zip(cycle(cities), cycle(days)))
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["id", *COLUMNS, "surveyed"])
        writer.writerows([number, *city, day] for number, (city, day) in islice(rows, count))


def _command(bench: Bench, path: Path, count: int, peaks: list[float]) -> float:
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        tenant, type_id = register(conn)
        conn.execute(
            """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type)
               values (%s, 'surveyed', 'date')""",
            (type_id,),
        )
        arguments = ["import", str(path), "--tenant", str(tenant), "--type", TYPE, "--key", "id", "--dsn", dsn]
        began = monotonic()
        peak_kib = subprocess.check_output(
            [sys.executable, "-c", MEASURE, sys.executable, "-m", "jobrunner", *arguments]
        )
        seconds = monotonic() - began
        [(staged,)] = conn.execute("select count(*) from mdm.aa_import_row")
    if staged != count:
        raise SystemExit(f"bench: {staged} of {count} rows were staged")
    peaks.append(int(peak_kib) * 1024 / 1e6)
    return count / seconds


def _bare(bench: Bench, path: Path, count: int) -> float:
    statement = "copy mdm.aa_import_row (import_id, row_no, entity_key, attributes) from stdin"
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        [(import_id,)] = conn.execute("select mdm.create_import(%s, %s, '')::text", register(conn))
        began = monotonic()
        with path.open(encoding="utf-8", newline="") as file, conn.cursor().copy(statement) as copy:
            reader = csv.reader(file)
            _, *names = next(reader)
            for line, (key, *cells) in enumerate(reader, 2):
                copy.write_row((import_id, line, key, json.dumps(dict(zip(names, cells, strict=True)))))
        return count / (monotonic() - began)
