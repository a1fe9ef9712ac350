"""Finds the rows that may be a report's subheadings. sql/kinds/import/_reject_subheadings.sql decides on them."""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

from jobrunner.kinds.bulk_import.markers import unguarded
from jobrunner.kinds.bulk_import.totals import is_total_word

# Staged beside the attributes of such a row, with the number of rows that have values.
SUBHEADING_KEY: Final = "import_subheading"
# A space, and anything but digits. A bar joins the parts of a key.
SPACE: Final = re.compile(r"\s")
TRAITS: Final = (SPACE, re.compile(r"[^\d|]"))


class Subheadings:
    """A subheading has nothing but a key, and that key has a trait which no key of a row with values has."""

    def __init__(self, others: Collection[int]) -> None:
        self._others = others  # the columns beside the key
        self._traits = set(TRAITS if others else ())
        self._bare_rows: Counter[re.Pattern[str]] = Counter()  # by trait
        self._blocks = 0  # of rows with values, each below a row that may be a subheading
        self._is_below_bare_row = False
        self.rows_with_values = 0

    @property
    def may_be_rejected(self) -> bool:
        """Whether the file has enough of both kinds of rows. Only the job knows which keys are new."""
        # Single words, such as FREIGHT and MISC, may be articles, unless they head blocks of rows.
        if self._blocks < 2 and not self._bare_rows[SPACE]:
            return False
        return self.rows_with_values > 2 and any(self._bare_rows[trait] >= 2 for trait in self._traits)

    def observe(self, keys: Sequence[Any], columns: Sequence[Sequence[Any]]) -> None:
        """Look at some rows."""
        if not self._traits:
            return
        filled = []
        for key, has_values in self._rows(keys, columns):
            if key and has_values:
                filled.append(key)
                if self._is_below_bare_row and not is_total_word(key):
                    self._blocks += 1
                self._is_below_bare_row = False
            elif traits := [trait for trait in self._traits if trait.search(key)]:
                self._bare_rows.update(traits)
                self._is_below_bare_row = True
        self.rows_with_values += len(filled)
        for trait in list(self._traits):
            if not all(map(is_total_word, filter(trait.search, filled))):
                self._traits.remove(trait)

    def find(self, lines: Sequence[int], keys: Sequence[Any], columns: Sequence[Sequence[Any]]) -> set[int]:
        """Return the lines to mark, once all rows have been observed."""
        if not self.may_be_rejected:
            return set()
        return {
            line
            for line, (key, has_values) in zip(lines, self._rows(keys, columns), strict=True)
            if not has_values and any(trait.search(key) for trait in self._traits)
        }

    def _rows(self, keys: Sequence[Any], columns: Sequence[Sequence[Any]]) -> Iterable[tuple[str, bool]]:
        texts = [key if isinstance(key, str) else "" for key in unguarded(keys)]
        return zip(texts, map(any, zip(*(columns[at] for at in self._others), strict=True)), strict=True)
