"""Rejects the numbers and keys of a workbook that have superscript or struck-out digits.

Such digits are a footnote mark or an old value. Read as plain text, 120 with a superscript 2 would be 1202.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final
from xml.etree.ElementTree import Element

from jobrunner.kinds.bulk_import.columns import ColumnMatcher, fold, quoted
from jobrunner.kinds.bulk_import.table import Malformed, Objection, Row, error_cell

DIGIT: Final = re.compile(r"\d")
# The unit m² is a usual key, and is stored as m2.
SQUARE_OR_CUBIC: Final = re.compile(r"(?<![^\W\d])([kdcm]?m|ft|in|yd)[23]$")
UNIT_CHARACTERS: Final = len(" km2")  # the most that SQUARE_OR_CUBIC looks at
QUOTED_CHARACTERS: Final = 40
REMEDY: Final = "enter only the value, in a plain font, or remove the row"


class RichText(str):
    """A text whose parts have their own fonts. A part without one has the font of the cell."""

    __slots__ = ("has_marked_digits", "has_unformatted_digits")
    has_marked_digits: bool
    has_unformatted_digits: bool


def rich_text(text: str, runs: Sequence[tuple[str, Element | None]]) -> RichText:
    """Return the text of these runs, each of which has its own text and font."""
    rich = RichText(text)
    rich.has_marked_digits = False
    rich.has_unformatted_digits = False
    ending = ""
    for part, font in runs:
        ending = (ending + part)[-UNIT_CHARACTERS:]
        if not DIGIT.search(part):
            continue
        if font is None:
            rich.has_unformatted_digits = True
        elif _is_struck_out(font) or (_is_raised(font) and not (len(part) == 1 and SQUARE_OR_CUBIC.search(ending))):
            rich.has_marked_digits = True
    return rich


def is_marking(font: Element) -> bool:
    """Whether a font is superscript or struck out."""
    return _is_raised(font) or _is_struck_out(font)


def has_marked_digits(cell: object, *, has_marking_font: bool) -> bool:
    """Whether any digit of a cell is superscript or struck out."""
    if isinstance(cell, RichText):
        return cell.has_marked_digits or (has_marking_font and cell.has_unformatted_digits)
    return has_marking_font and isinstance(cell, str) and bool(DIGIT.search(cell))


def _is_raised(font: Element) -> bool:
    return any(one.get("val") == "superscript" for one in font.iterfind("{*}vertAlign"))


def _is_struck_out(font: Element) -> bool:
    return any(one.get("val") not in ("0", "false") for one in font.iterfind("{*}strike"))


def checked_columns(header: Sequence[str], matcher: ColumnMatcher, unformatted: Collection[str]) -> dict[int, str]:
    """Return the names of the columns with keys, references or numbers, by position."""
    keys = matcher.key_positions(header)
    trusted = set(map(fold, unformatted))
    return {
        at: name
        for at, name in enumerate(header)
        if fold(name) not in trusted and (at in keys or matcher.takes_numbers_or_keys(name))
    }


def with_objections(rows: Iterator[Row], marked: Mapping[int, list[int]], columns: Mapping[int, str]) -> Iterator[Row]:
    """Replace the marked cells of these columns. A merged cell can then share its objection."""
    for line, cells in rows:
        for at in marked.get(line, ()):
            if at in columns and cells[at] != columns[at]:  # a repeated header may have a footnote mark
                problem = f"{str(cells[at])[:QUOTED_CHARACTERS]!r} has superscript or struck-out digits"
                cells[at] = Objection(
                    f"column {quoted(columns[at])}: {problem}: {REMEDY}",
                    error_cell(problem),  # a rejects file has no fonts, so the text would be accepted from there
                )
        yield line, cells


def rejected(rows: Iterator[Row]) -> Iterator[Row]:
    """Reject the rows that have objections."""
    for line, cells in rows:
        if problems := [cell.problem for cell in cells if isinstance(cell, Objection)]:
            stand_ins = [cell.stand_in if isinstance(cell, Objection) else cell for cell in cells]
            yield line, Malformed(stand_ins, "; ".join(problems))
        else:
            yield line, cells
