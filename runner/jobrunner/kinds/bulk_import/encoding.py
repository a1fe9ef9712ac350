"""Detects the encoding of a text file, and checks the whole file against it."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import IO, Final

from jobrunner.kinds.bulk_import.options import MAX_LINE_CHARACTERS, MAX_LINES, ImportFileError

BLOCK_BYTES: Final = MAX_LINE_CHARACTERS
BYTE_ORDER_MARKS: Final = (
    ("utf-32", (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)),
    ("utf-16", (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)),
    ("utf-8", (codecs.BOM_UTF8,)),
)
WESTERN: Final = "cp1252"
# Almost any bytes decode as Windows-1252. These patterns show that they were written in something else.
NOT_WESTERN: Final = re.compile(
    r"(?![ÄÖÜäöüßéèàçñ]{4})[À-ÿ]{4}"  # Cyrillic, Greek, Hebrew, Arabic, East Asian
    r"|[A-Za-zÀ-ÿ][³¹¿¾¼±¶£¥¯¤¢¡„‚†‡ˆ‰ƒ][a-zà-ÿ]|[a-z][ŠŽŒŸ]|Ÿ[a-z]|£[a-zó]{2}"  # Polish, DOS, Mac
    r"|ø[íá]|ì[a-z]|[a-z]ý\b"  # Czech, Turkish
    r"|[ÂÃ][\xa0-\xbfŸœ–„]|â€"  # partly UTF-8
)
REMEDY: Final = "save it as UTF-8, or pass --encoding (such as cp1252, cp1250, cp1251 or mac-roman)"


def detect_encoding(file: IO[bytes], given: str | None) -> str:
    """Return the encoding. Raises ImportFileError if it is unclear, or if the file is not text within the limits."""
    declared = given or _declared(file)
    for encoding in [declared] if declared else ["utf-8", WESTERN]:
        try:
            _check(_blocks(file, encoding), is_guess=encoding == WESTERN and not declared)
        except UnicodeError:
            continue
        return encoding
    raise ImportFileError(f"the file is not valid {declared or 'UTF-8 or Windows-1252'}: {REMEDY}")


def _declared(file: IO[bytes]) -> str | None:
    """Recognise a byte order mark, or UTF-16 by its zero bytes."""
    file.seek(0)
    start = file.read(64)
    for encoding, marks in BYTE_ORDER_MARKS:
        if start.startswith(marks):
            return encoding
    for encoding, high_bytes in (("utf-16-le", start[1::2]), ("utf-16-be", start[::2])):
        if high_bytes.count(0) > len(high_bytes) / 2:
            return encoding
    return None


def _blocks(file: IO[bytes], encoding: str) -> Iterator[str]:
    file.seek(0)
    return codecs.iterdecode(iter(lambda: file.read(BLOCK_BYTES), b""), encoding)


def _check(blocks: Iterator[str], *, is_guess: bool) -> None:
    lines = 0
    open_line = ""
    for block in blocks:
        text = (open_line + block).replace("\r\n", "\n").replace("\r", "\n")
        if "\x00" in text:
            line = lines + text.count("\n", 0, text.index("\x00")) + 1
            raise ImportFileError(f"line {line} contains a NUL character: use a CSV, TSV, xlsx or JSON Lines file")
        if len(text.partition("\n")[0]) > MAX_LINE_CHARACTERS:
            raise ImportFileError(f"line {lines + 1} has more than {MAX_LINE_CHARACTERS:,} characters: shorten it")
        odd = NOT_WESTERN.search(text) if is_guess else None
        if odd:
            raise ImportFileError(f"the file is not UTF-8, and as Windows-1252 it would contain {odd[0]!r}: {REMEDY}")
        lines += text.count("\n")
        if lines > MAX_LINES:
            raise ImportFileError(f"the file has more than {MAX_LINES:,} lines: split it")
        open_line = text.rpartition("\n")[2]
