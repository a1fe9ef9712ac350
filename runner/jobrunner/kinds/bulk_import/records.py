"""Reads JSON objects: one per line, or in an array."""

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.options import MAX_ARRAY_CHARACTERS, MAX_COLUMNS, ImportFileError
from jobrunner.kinds.bulk_import.table import ABSENT, JsonText, Number, Row, Table, error_cell
from jobrunner.util.json_depth import check_depth

NOT_STORABLE: Final = re.compile(r"(?<!\\)(\\\\)*\\u0000|[\ud800-\udfff]")
JSON: Final = json.JSONDecoder(parse_int=Number, parse_float=Number, parse_constant=error_cell)
CONSTANTS: Final = [error_cell(name) for name in ("NaN", "Infinity", "-Infinity")]
AFTER_ITEM: Final = re.compile(r"\s*(?:(?P<more>,)\s*|\]\s*\Z)")
QUOTED_CHARACTERS: Final = 40

Records = Iterator[tuple[int, dict[str, Any]]]


def read_json(lines: Callable[[], Iterator[str]], matcher: ColumnMatcher, encoding: str, *, is_array: bool) -> Table:
    """Make a column of each field name. The items of an array are numbered as if each had a line."""
    records: Callable[[], Records] = (
        partial(_array_items, _array_text(lines())) if is_array else lambda: _line_items(lines())
    )
    header, positions = _columns(records(), matcher)
    if not matcher.score(header):
        raise matcher.no_header([header], may_be_data=False)
    to_cell = {name: json_text_cell if matcher.takes_json(name) else json_cell for name in positions}

    def rows() -> Iterator[Row]:
        for line, record in records():
            cells: list[Any] = [ABSENT] * len(header)
            for name, value in record.items():
                cells[positions[name]] = to_cell[name](value)
            yield line, cells

    description = f"{'JSON array' if is_array else 'JSON Lines'}, {encoding}"
    return Table(description, header, rows, is_typed=True, field_names=tuple(positions))


def json_cell(value: Any) -> Any:
    """Return a decoded JSON value as a cell."""
    if type(value) is str:
        return value.strip()
    if value is None:
        return ""
    return str(value).lower() if type(value) is bool else value


def json_text_cell(value: Any) -> str:
    """Return a decoded JSON value as the cell of an attribute that takes JSON: as its text, unless it is blank."""
    return "" if json_cell(value) == "" else JsonText(_json_text(value))


def _json_text(value: Any) -> str:
    """Encode without recursion, and keep the digits of each number, which json.dumps would put in quotes."""
    parts: list[str] = []
    rest = [value]
    while rest:
        item = rest.pop()
        if isinstance(item, Number | _Punctuation):
            parts.append(item)
        elif item in CONSTANTS:
            parts.append(item["error"])  # the job rejects it
        elif isinstance(item, list | dict):
            rest += reversed(_tokens(item))
        else:
            parts.append(json.dumps(item, ensure_ascii=False))
    return "".join(parts)


class _Punctuation(str):
    """What stands between the values of a list or object."""

    __slots__ = ()


def _tokens(container: list[Any] | dict[str, Any]) -> list[Any]:
    if isinstance(container, list):
        opening, closing = "[]"
        members = [[item] for item in container]
    else:
        opening, closing = "{}"
        members = [[name, _Punctuation(": "), item] for name, item in container.items()]
    separated = [token for member in members for token in (_Punctuation(", "), *member)]
    return [_Punctuation(opening), *separated[1:], _Punctuation(closing)]


def _columns(records: Records, matcher: ColumnMatcher) -> tuple[list[str], dict[str, int]]:
    """Return the header and the column of each name. Spellings of a name share one, unless a record has both."""
    identities: dict[str, str] = {}
    clashing: set[str] = set()
    previous: Any = None
    for _, record in records:
        if record.keys() == previous:
            continue
        previous = record.keys()
        seen: set[str] = set()
        for name in record:
            if name not in identities:
                identities[name] = matcher.identity(name)
            (clashing if identities[name] in seen else seen).add(identities[name])
        if len(identities) > MAX_COLUMNS:
            raise ImportFileError(f"the file has more than {MAX_COLUMNS:,} field names: use the same ones in each line")
    header: list[str] = []
    shared: dict[str, int] = {}
    positions: dict[str, int] = {}
    for name, identity in identities.items():
        if identity in clashing or identity not in shared:
            shared[identity] = len(header)
            header.append(name)
        positions[name] = shared[identity]
    return header, positions


def _line_items(lines: Iterator[str]) -> Records:
    for line, text in enumerate(lines, 1):
        if not text.strip():
            continue
        try:
            record = JSON.decode(text)
            check_depth(text)
        except ValueError, RecursionError:
            record = None
        if not isinstance(record, dict):
            raise ImportFileError(f"line {line} is not a JSON object: write one complete object per line")
        _check_storable(record, text, f"line {line}")
        yield line, record


def _array_text(lines: Iterator[str]) -> str:
    parts: list[str] = []
    characters = 0
    for text in lines:
        characters += len(text)
        if characters > MAX_ARRAY_CHARACTERS:
            raise ImportFileError(
                f"the JSON array has more than {MAX_ARRAY_CHARACTERS:,} characters: write one object per line"
            )
        parts.append(text)
    return "".join(parts)


def _array_items(text: str) -> Records:
    opening = re.match(r"\s*\[\s*", text)
    if opening is None:
        raise _misplaced(text, 0, "the JSON array must come first")
    start = opening.end()
    for number in range(1, len(text)):
        try:
            record, end = JSON.raw_decode(text, start)
            check_depth(text[start:end])
        except ValueError, RecursionError:
            record, end = None, start
        if number > 1 and text.startswith("]", start):
            raise _misplaced(text, text.rindex(",", 0, start), "no comma may follow the last item")
        if not isinstance(record, dict):
            raise _misplaced(text, start, f"item {number} is not a JSON object")
        after = AFTER_ITEM.match(text, end)
        if after is None:
            raise _misplaced(text, end, f"item {number} must be followed by a comma, or by only the final bracket")
        _check_storable(record, text[start:end], f"item {number}")
        yield number, record
        if not after["more"]:
            return
        start = after.end()


def _misplaced(text: str, position: int, problem: str) -> ImportFileError:
    found = text[position:].strip()
    line = text.count("\n", 0, text.index(found[:1], position)) + 1
    got = repr(found[:QUOTED_CHARACTERS]) if found else "the end of the file"
    return ImportFileError(f"line {line}: {problem}, got {got}: correct it")


def _check_storable(record: dict[str, Any], text: str, place: str) -> None:
    if "\\u" in text and NOT_STORABLE.search(json.dumps(record, ensure_ascii=False)):
        raise ImportFileError(f"{place} contains a NUL or half a surrogate pair: remove it")
