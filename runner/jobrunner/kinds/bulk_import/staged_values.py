"""Spells cells as JSON for staging, so that an unchanged row usually equals its entity.

A blank becomes null. A number, true and false get their JSON types if the job would store exactly these characters. So
the cell can always be told from its value: for a rejects file, or if the attribute has changed its data type meanwhile.
Any other cell, such as 1.50 or ja, stays a text for the job to convert or reject.
"""

import json
import re
from collections.abc import Sequence
from datetime import datetime
from json.encoder import encode_basestring as quote
from typing import Any, Final

from jobrunner.kinds.bulk_import.keys import WHITE_SPACE

encode: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode

NUMBER: Final = r"(?!-0\b(?!\.))-?(?:0|[1-9][0-9]{0,99}+)(?:\.[0-9]{1,99}+(?<!0))?+"
TYPED: Final = frozendict(number=NUMBER, money=NUMBER, boolean="true|false")
DATE: Final = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
TIME: Final = r"T[0-9]{2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{1,6})?+(?:Z|[+-](?:0[0-9]|1[0-4]):[0-5][0-9])?+"
# The cells that the job takes as they are staged, by data type.
PLAIN: Final = frozendict(TYPED, date=DATE, timestamp=DATE + TIME, text=f"[^\0{WHITE_SPACE}][^\0]*+")
IS_TYPED: Final = frozendict({data_type: re.compile(cell).fullmatch for data_type, cell in TYPED.items()})
ALL_PLAIN: Final = frozendict({data_type: re.compile(f"(?:\0(?:{cell})?+)*+") for data_type, cell in PLAIN.items()})


def json_column(cells: Sequence[Any], data_type: str) -> tuple[list[str], set[str]]:
    """Return the JSON of each cell, and the conversions under which all are valid and would not be changed.

    The conversions are named as by mdm._conversion_of.
    """
    conversions = _plain_for(cells, data_type)
    if not conversions:
        return [_json_cell(cell, data_type) for cell in cells], conversions
    if data_type in TYPED:
        return [cell or "null" for cell in cells], conversions
    return [quote(cell) if cell else "null" for cell in cells], conversions


def _json_cell(cell: Any, data_type: str) -> str:
    if not isinstance(cell, str):
        return encode(cell)
    if data_type in TYPED and IS_TYPED[data_type](cell):
        return cell
    return quote(cell) if cell else "null"


def _plain_for(cells: Sequence[Any], data_type: str) -> set[str]:
    try:
        text = "\0".join(["", *cells])
    except TypeError:  # a list or an error
        return set()
    if data_type not in ALL_PLAIN or not ALL_PLAIN[data_type].fullmatch(text):
        return set()
    if data_type in ("number", "money"):
        return {"number", "json"} if "." in text else {"number", "json", "integer"}
    return set() if data_type in ("date", "timestamp") and not _are_moments(cells) else {data_type}


def _are_moments(cells: Sequence[str]) -> bool:
    try:
        return all(map(datetime.fromisoformat, filter(None, cells)))
    except ValueError:
        return False
