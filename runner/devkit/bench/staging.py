"""The scenarios import-file and import-xlsx: `jobrunner import` of a large file, against a bare read of it."""

from __future__ import annotations

import csv
import json
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from datetime import date, timedelta
from io import BytesIO
from itertools import cycle, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Any, Final
from xml.sax.saxutils import escape

import psycopg
from cities import TYPE, register
from kit import Bench
from openpyxl import Workbook, load_workbook

from devkit.demo.data import entities

COLUMNS: Final = ("name", "country", "population", "latitude", "longitude")
HEADER: Final = ("id", *COLUMNS, "surveyed")
SPREADSHEET_EPOCH: Final = date(1899, 12, 30)
SPREADSHEET_XML: Final = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
STRINGS_TYPE: Final = (
    '<Override PartName="/xl/sharedStrings.xml" '
    'ContentType="application/vnd.openxmlformats-officedocument.spreadsheetml.sharedStrings+xml"/>'
)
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
        _write_csv(path, count)
        runs = bench.alternate(
            {"ours": lambda: _command(bench, path, count, peaks), "bare": lambda: _bare(bench, path, count)}
        )
    bench.report("import-file", f"{count:,} CSV rows staged", runs["ours"], "rows/s", runs["bare"], "csv and COPY")
    bench.report("import-file", "peak memory", peaks, "MB")


def import_xlsx(bench: Bench) -> None:
    """Stage the same cities from a workbook."""
    count = 5_000 if bench.quick else 200_000
    peaks: list[float] = []
    with TemporaryDirectory() as folder:
        path = Path(folder, "cities.xlsx")
        _write_xlsx(path, count)
        runs = bench.alternate(
            {"ours": lambda: _command(bench, path, count, peaks), "bare": lambda: _read_xlsx(path, count)}
        )
    baseline = "one pass of openpyxl"
    bench.report("import-xlsx", f"{count:,} xlsx rows staged", runs["ours"], "rows/s", runs["bare"], baseline)
    bench.report("import-xlsx", "peak memory", peaks, "MB")


def _rows(count: int, days: list[Any]) -> Iterator[list[Any]]:
    cities = [[one.attributes[name] for name in COLUMNS] for one in entities() if one.type_key == TYPE]
    for number, (city, day) in islice(enumerate(zip(cycle(cities), cycle(days))), count):
        yield [number, *city, day]


def _days() -> list[date]:
    return [date(2000, 1, 1) + timedelta(days) for days in range(9000)]


def _write_csv(path: Path, count: int) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(HEADER)
        writer.writerows(_rows(count, [f"{day:%d.%m.%Y}" for day in _days()]))


def _write_xlsx(path: Path, count: int) -> None:
    """Write the sheet as Excel does, with its dimensions and shared strings. openpyxl supplies the other parts."""
    strings: dict[str, int] = {}

    def cell(place: str, value: Any) -> str:
        if isinstance(value, str):
            return f'<c r="{place}" t="s"><v>{strings.setdefault(value, len(strings))}</v></c>'
        if isinstance(value, date):
            return f'<c r="{place}" s="1"><v>{(value - SPREADSHEET_EPOCH).days}</v></c>'
        return f'<c r="{place}"><v>{value}</v></c>'

    def row(line: int, values: Any) -> str:
        cells = (cell(f"{column}{line}", value) for column, value in zip("ABCDEFG", values, strict=True))
        return f'<row r="{line}">{"".join(cells)}</row>'

    rows = row(1, HEADER) + "".join(row(*numbered) for numbered in enumerate(_rows(count, _days()), 2))
    texts = "".join(f"<si><t>{escape(text)}</t></si>" for text in strings)
    parts = {
        "xl/worksheets/sheet1.xml": f'<worksheet xmlns="{SPREADSHEET_XML}"><dimension ref="A1:G{count + 1}"/>'
        f"<sheetData>{rows}</sheetData></worksheet>",
        "xl/sharedStrings.xml": f'<sst xmlns="{SPREADSHEET_XML}">{texts}</sst>',
    }
    book, saved = Workbook(), BytesIO()
    book.worksheets[0].append([date.min])  # creates the date style
    book.save(saved)
    with zipfile.ZipFile(saved) as source, zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as target:
        others = {name: source.read(name).decode() for name in source.namelist()}
        others["[Content_Types].xml"] = others["[Content_Types].xml"].replace("</Types>", f"{STRINGS_TYPE}</Types>")
        for name, text in (others | parts).items():
            target.writestr(name, text)


def _read_xlsx(path: Path, count: int) -> float:
    began = monotonic()
    book = load_workbook(path, read_only=True, data_only=True)
    read = sum(1 for _ in book.worksheets[0].iter_rows(min_row=2, values_only=True))
    book.close()
    if read != count:
        raise SystemExit(f"bench: {read} of {count} rows were read")
    return count / (monotonic() - began)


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
