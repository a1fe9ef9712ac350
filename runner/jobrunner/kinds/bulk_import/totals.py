"""Tells a row of totals from an entity that is called Total, by adding up the columns."""

import math
import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from jobrunner.kinds.bulk_import.table import Number, joined
from jobrunner.kinds.bulk_import.values import read_number

WORDS: Final = r"(?:(?:grand |sub-?)?totals?|totale|totaal|sum|(?:zwischen)?summe|gesamt(?:summe|ergebnis)?):?"
TOTAL: Final = re.compile(WORDS, re.IGNORECASE)
ANY_TOTAL: Final = re.compile(f"\0(?i:{WORDS})\0")
COUNT: Final = re.compile(r"([0-9]{1,8}) [^\W\d]+")  # 3 articles
# With fewer numbers, as in the ranks 1, 2 and 3, a sum may be chance.
CONVINCING_SUMMANDS: Final = 3

Amount = tuple[float, float]  # as read with a decimal point, and with a decimal comma


@dataclass(slots=True)
class Sums:
    """The sums of some rows, and the number of summands other than 0, by column."""

    rows: int = 0
    columns: dict[int, tuple[float, float, int]] = field(default_factory=dict)

    def add(self, amounts: dict[int, Amount]) -> None:
        """Add a row."""
        self.rows += 1
        for position, (point, comma) in amounts.items():
            first, second, count = self.columns.get(position, (0, 0, 0))
            self.columns[position] = (first + point, second + comma, count + bool(point))

    def summands(self, position: int, cell: Any) -> int:
        """Return of how many numbers a cell is the sum, or 0."""
        *sums, count = self.columns.get(position, (0, 0, 0))
        # CSV has the numbers as they were shown, so each may be rounded by half a cent.
        slack = 0.005 * min(count + 1, 20) if re.search(r"[.,]\d\d$", cell) else 0
        pairs = zip(_amount(cell) or (), sums, strict=True)
        return count if any(math.isclose(one, total, abs_tol=slack) for one, total in pairs) else 0


class Totals:
    """Finds the rows with a key such as Total and the sum of the rows above. The first row may sum those below."""

    def __init__(self, keys: Sequence[int], others: Collection[int]) -> None:
        self._keys = keys
        self._others = others
        self._summed: set[int] = set()  # the columns in which such a row has a number or a count

    @property
    def has_candidates(self) -> bool:
        """Whether the rows need to be added up."""
        return bool(self._summed)

    def observe(self, columns: Sequence[Sequence[Any]]) -> None:
        """Look at the columns of some rows."""
        if any(ANY_TOTAL.search(joined(columns[at])) for at in self._keys):
            for row in filter(self._is_candidate, zip(*columns, strict=True)):
                self._summed.update(at for at in self._others if _amount(row[at]) or _count(row[at]))

    def find(self, rows: Iterable[tuple[int, Sequence[Any]]], last_line: int) -> set[int]:
        """Return the lines of the totals among all rows."""
        found = set()
        whole, section, below_first = Sums(), Sums(), Sums()
        first: tuple[int, Sequence[Any]] | None = None
        for line, row in rows:
            is_candidate = self._is_candidate(row)
            if is_candidate and any(self._is_total(row, sums, is_last=line == last_line) for sums in (whole, section)):
                found.add(line)
                section = Sums()
                continue
            amounts = {at: amount for at in self._summed if (amount := _amount(row[at]))}
            if first:
                below_first.add(amounts)
            elif is_candidate and not whole.rows:
                first = (line, row)
            whole.add(amounts)
            section.add(amounts)
        if first and self._is_total(first[1], below_first, is_last=False):
            found.add(first[0])
        return found

    def _is_candidate(self, row: Sequence[Any]) -> bool:
        return any(is_total_word(row[at]) for at in self._keys)

    def _is_total(self, row: Sequence[Any], sums: Sums, *, is_last: bool) -> bool:
        """One convincing sum is enough. Otherwise, the row must have nothing but sums and a count of the rows."""
        cells = {at: row[at] for at in self._others if row[at]}
        summands = [
            sums.summands(at, cell) if _amount(cell) else min(sums.rows, 2) * (_count(cell) == sums.rows)
            for at, cell in cells.items()
        ]
        return bool(cells) and (max(summands) >= CONVINCING_SUMMANDS or min(summands) >= (1 if is_last else 2))


def is_total_word(cell: Any) -> bool:
    """Whether a cell is a word such as Total."""
    return type(cell) is str and bool(TOTAL.fullmatch(cell))


def _amount(cell: Any) -> Amount | None:
    if isinstance(cell, Number):
        return float(cell), float(cell)
    point, comma = read_number(cell) if type(cell) is str and cell else (None, None)
    either = point or comma
    return (float(either), float(comma or either)) if either and either.isascii() else None


def _count(cell: Any) -> int | None:
    match = COUNT.fullmatch(cell) if type(cell) is str else None
    return int(match[1]) if match else None
