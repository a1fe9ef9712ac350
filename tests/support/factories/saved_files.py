"""Generates files of known products as people save them, and imports them as a user who follows the messages."""

import csv
import io
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date, timedelta

from openpyxl import Workbook

from factories.entities import make_type
from factories.uploads import add_attribute, claimed_import, entities, run_chunks
from jobrunner.kinds.bulk_import import ImportFileError, ReadOptions, import_file

TYPES = {"name": "text", "size": "text", "group": "text", "price": "number", "tax": "number", "since": "date"}
HEADER = ["code", *TYPES]
NAMES = ["Bolt M6", "Nut, zinc plated", 'Pipe 1/2"', "Größe; Süd", "Two\nlines", "Code", "name"]
# Formats that only decorate a number or a key. A text keeps the percent sign.
COSMETIC = ["General", "0", "#,##0", "#,##0.00", "0%", "0.00E+00", '"$"#,##0', r"#\ ##0", "#,##0;#,##0", '0,"k"']
PREAMBLES = [
    [],
    [["Product list"], []],
    [["Product list"], ["Code", "1000 to 99999"], ["Printed", "2026-01-31"]],
    [["code", "the article number"], ["name", "the full name"], []],
    [["Code", "Number"], ["Price", "Net"], ["Tax", "In euros"]],
]
# Nothing tells this filter from the header of another table.
DOUBTFUL_PREAMBLE = [["Code", "all"], ["Printed", "today"], []]


@dataclass
class SavedFile:
    content: bytes = b""
    entities: dict = field(default_factory=dict)
    # The options that its author would pass if a message named them. A file without any must be read as it is.
    answers: dict = field(default_factory=dict)
    size_of: Callable = str


def register_products(conn):
    product = make_type(conn, "product")
    for key, data_type in TYPES.items():
        add_attribute(conn, product, key, data_type)


def saved_file(seed):
    chance = random.Random(seed)
    saved = SavedFile()
    rows = [
        {
            "code": code,
            "name": chance.choice(NAMES),
            "size": chance.choice([2.5, 0.055, -3, 12000]),
            "group": chance.choice(["Tools", "Parts"]),
            "price": chance.choice([1.5, 200, 1234.5, 1.125, -0.25]),
            "tax": chance.choice([None, None, 19]),
            "since": chance.choice([None, date(2026, 1, 1) + timedelta(chance.randrange(90))]),
        }
        for code in chance.sample(range(1000, 20000), chance.randint(2, 8))
    ]
    preamble = chance.choice([*PREAMBLES, *PREAMBLES, DOUBTFUL_PREAMBLE])
    if preamble is DOUBTFUL_PREAMBLE:
        saved.answers["header_line"] = len(preamble) + 1
    top = [*preamble, [chance.choice([str, str.upper, str.title])(name) for name in HEADER]]
    key_of = (_save_workbook if seed % 2 else _save_csv)(chance, saved, top, rows)
    for row in rows:
        values = {"size": saved.size_of(row["size"]), "since": row["since"] and row["since"].isoformat()}
        saved.entities[key_of(row["code"])] = {name: row[name] for name in TYPES} | values
    return saved


def _save_csv(chance, saved, top, rows):
    delimiter, mark, order, date_format = chance.choice(
        [(",", "point", "mdy", "%m/%d/%Y"), (";", "comma", "dmy", "%d.%m.%Y"), ("\t", "point", "dmy", "%Y-%m-%d")]
    )
    if delimiter != "\t":
        saved.answers["dates"] = order
    saved.answers["decimal"] = mark
    ending = chance.choice(["plain", "plain", "delimiter", "trimmed"])
    if ending == "trimmed":
        saved.answers["ragged"] = True
    out = io.StringIO()
    writer = csv.writer(out, delimiter=delimiter, lineterminator=chance.choice(["\n", "\r\n"]))
    writer.writerows(top)
    for row in rows:
        price = str(row["price"]).replace(".", "," if mark == "comma" else ".")
        cells = list((row | {"price": price, "since": row["since"] and row["since"].strftime(date_format)}).values())
        while ending == "trimmed" and cells[-1] is None:
            cells.pop()
        writer.writerow(cells + [None] * (ending == "delimiter"))
    encoding = chance.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"])
    if encoding == "cp1252":
        saved.answers["encoding"] = encoding
    saved.content = out.getvalue().encode(encoding)
    return str


def _save_workbook(chance, saved, top, rows):
    key_format, key_of = chance.choice(
        [
            *((one, str) for one in [*COSMETIC, "0.00"]),
            ("000000", "{:06}".format),
            ('"P-"00000', "P-{:05}".format),
            ('"P-"00000', str),  # its author's other systems know the plain number
        ]
    )
    if key_format not in COSMETIC and key_of is str:
        saved.answers["unformatted"] = ["code"]
    size_format, price_format = chance.choice(COSMETIC), chance.choice([*COSMETIC, "0.0"])
    if size_format == "0%":
        saved.size_of = lambda size: f"{size * 100:.10g}%"
    has_remarks = chance.random() < 0.2
    if has_remarks:
        saved.answers["ignore_unknown"] = True
    book = Workbook()
    sheet = book.active
    for line, cells in enumerate(top, 1):
        for column, cell in enumerate(cells, 1):
            sheet.cell(line, column, cell)
    line = len(top)
    above = None
    for row in rows:
        line += 1
        for column, cell in enumerate([*row.values(), "check!" if has_remarks and not above else None], 1):
            sheet.cell(line, column, cell)
        for column, number_format in (("A", key_format), ("C", size_format), ("E", price_format)):
            sheet[f"{column}{line}"].number_format = number_format
        merge = chance.choice([None, None, None, "group", "price", "key"])
        if merge == "group" and above == (row["group"], None):
            sheet.merge_cells(f"D{line - 1}:D{line}")
        elif merge == "price" and row["tax"] is None:
            sheet.merge_cells(f"E{line}:F{line}")
        elif merge == "key":  # the name continues in a row of its own, which is no entity
            sheet.merge_cells(f"A{line}:A{line + 1}")
            line += 1
            sheet.cell(line, 2, "continued")
        above = (row["group"], merge)
    out = io.BytesIO()
    book.save(out)
    saved.content = out.getvalue()
    return key_of


def import_saved(conn, tenant, saved):
    """Import a file with the options that its errors and notes name, and no others. Return the tenant's entities."""
    options = {}
    while True:
        with conn.transaction(force_rollback=True):
            try:
                messages, refusal = " ".join(_stage(conn, tenant, saved, options).notes), None
            except ImportFileError as error:
                messages, refusal = str(error), error
        named = {name: one for name, one in saved.answers.items() if f"--{name.replace('_', '-')}" in messages}
        if named.keys() <= options.keys():
            break
        options |= named
    assert refusal is None, f"no option settles it: {refusal}"
    _stage(conn, tenant, saved, options)
    run_chunks(conn, claimed_import(conn))
    return entities(conn, tenant)


def _stage(conn, tenant, saved, options):
    file = io.BytesIO(saved.content)
    return import_file(conn, file, tenant=tenant, entity_type="product", key="code", options=ReadOptions(**options))
