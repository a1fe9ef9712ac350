"""However a workbook is damaged, reading it either works or raises ImportFileError. The damage is seeded."""

import io
import random
import re
import zipfile
from collections import Counter
from datetime import date

import pytest
from openpyxl import Workbook
from openpyxl.worksheet.formula import ArrayFormula

from jobrunner.kinds.bulk_import import ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.db import Attribute
from jobrunner.kinds.bulk_import.files import open_table
from jobrunner.kinds.bulk_import.reader import Reader

CASES = 250
ATTRIBUTES = [
    Attribute(key, None, kind, False) for key, kind in (("name", "text"), ("price", "number"), ("day", "date"))
]
ZIP_HEADER = re.compile(rb"PK(\x01\x02|\x03\x04|\x05\x06)")
METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA)
XML_PIECE = re.compile(r'(?<==")[^"]*|(?<=>)[^<]+|<[^<>]*/>')  # an attribute's value, a text, or an empty element
ODD_TEXTS = (
    "", "-1", "0", "1.5", "1e999", "nan", "9" * 30, "9" * 5000, "²", "x", "A0", "ZZZ9", "A:B", "2:3", "D9:A1",
    "A1:ZZZ3", "b", "d", "e", "s", "str", "inlineStr", "array", "[h]:mm", "[>1]0;", "_x0000_", "../..", "&bad;", "<",
)  # fmt: skip


@pytest.fixture(scope="module")
def parts():
    """The parts that the reader opens, of a workbook with each sort of cell."""
    book = Workbook()
    sheet = book.active
    sheet.append(["code", "name", "price", "day"])
    sheet.append([1067, "Bolt", 1.5, date(2026, 1, 31)])
    sheet.append(["b", None, "=C2*2", "#N/A"])
    sheet.append(["c", True, ArrayFormula("C4:C5", "=C2:C3")])
    sheet["A2"].number_format = '"D-"00000'
    sheet.merge_cells("B2:B3")
    saved = io.BytesIO()
    book.save(saved)
    with zipfile.ZipFile(saved) as archive:
        names = [name for name in archive.namelist() if not name.startswith(("docProps", "xl/theme", "["))]
        return {name: archive.read(name).decode() for name in names}


def packed(parts, method=zipfile.ZIP_STORED):
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for name, text in parts.items():
            archive.writestr(zipfile.ZipInfo(name), text, method)
    return out.getvalue()


def damaged_archives(parts, rng):
    """Change a few bytes, mostly in the headers, which no checksum protects. Cut some files short."""
    archives = [packed(parts, method) for method in METHODS]
    while True:
        content = bytearray(rng.choice(archives))
        headers = [match.start() for match in ZIP_HEADER.finditer(content)]
        for _ in range(rng.randint(1, 3)):
            at = rng.choice(headers) + rng.randrange(22) if rng.random() < 0.7 else rng.randrange(len(content))
            content[at] = rng.choice([0, 1, 12, 14, 93, 255, rng.randrange(256)])
        yield bytes(content[: rng.randrange(len(content))] if rng.random() < 0.05 else content)


def damaged_parts(parts, rng):
    """Put odd values into the XML of a sound archive, mostly into the sheet. Leave out some parts."""
    while True:
        name = "xl/worksheets/sheet1.xml" if rng.random() < 0.7 else rng.choice(list(parts))
        text = parts[name]
        for _ in range(rng.randint(1, 2)):
            start, end = rng.choice([match.span() for match in XML_PIECE.finditer(text)])
            text = text[:start] + rng.choice(ODD_TEXTS) + text[end:]
        absent = rng.choice(list(parts)) if rng.random() < 0.05 else None
        yield packed({key: one for key, one in (parts | {name: text}).items() if key != absent})


def outcome(content):
    options = ReadOptions()
    matcher = ColumnMatcher(ATTRIBUTES, "code", options)
    try:
        with open_table(io.BytesIO(content), matcher, options) as table:
            reader = Reader(table, matcher, options)
            assert len(list(reader.staging_rows())) == reader.rows
    except ImportFileError:
        return "refused"
    return "read"


@pytest.mark.parametrize("damage", [damaged_archives, damaged_parts])
def test_damaged_workbook_raises_only_import_file_error(parts, damage):
    assert outcome(packed(parts)) == "read"
    workbooks = damage(parts, random.Random(1))
    outcomes = Counter(outcome(next(workbooks)) for _ in range(CASES))
    assert min(outcomes["read"], outcomes["refused"]) > CASES / 20
