"""What the reader of each file format returns: a header, and rows that can be read more than once."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

HEADER_SEARCH_ROWS: Final = 100

# The line number and the cells. A cell is trimmed text, "" if it is empty, or a list or dict.
Row = tuple[int, list[Any]]


class Number(str):
    """A cell that the file itself stores as a number, so its point is certainly a decimal point."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Table:
    """The part of a file below its header."""

    format: str  # for people
    header: list[str]
    rows: Callable[[], Iterator[Row]]
    typed: bool = False  # whether a cell can be a Number, list or dict
