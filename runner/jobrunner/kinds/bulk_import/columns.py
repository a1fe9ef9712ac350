"""Finds the header of a file, and matches its columns to the attributes of an entity type."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from jobrunner.kinds.bulk_import.db import Attribute
from jobrunner.kinds.bulk_import.options import ImportFileError, ReadOptions

# The first columns of a rejects file. They are ignored, so that the file can be corrected and imported.
REJECTS_HEADER: Final = ["import_line", "import_error"]


@dataclass(frozen=True, slots=True)
class Layout:
    """The role of each column, by its position."""

    key: int
    attributes: dict[int, Attribute]
    ignored: frozenset[int]


class ColumnMatcher:
    """Matches headers regardless of case, spaces, hyphens and underscores. An exact spelling wins."""

    def __init__(self, attributes: Sequence[Attribute], key: str, options: ReadOptions) -> None:
        self._attributes = attributes
        self._key = key
        self._options = options
        self._renamed = {fold(header): target for header, target in options.rename.items()}
        self._known = {fold(name) for one in attributes for name in (one.key, one.name) if name} | set(self._renamed)

    def score(self, cells: Sequence[Any]) -> int:
        """Rate a row as a header: 0 without the key column, otherwise the number of columns it names."""
        names = {fold(str(cell)) for cell in cells}
        key = fold(self._key)
        return len(names & (self._known | {key})) if key in names else 0

    def no_header(self, rows: Iterable[Sequence[Any]]) -> ImportFileError:
        """Return the error for a file in which no row names the key column."""
        filled = ([str(cell) for cell in row if cell] for row in rows)
        likeliest = max(filled, key=lambda row: (len(self._known & set(map(fold, row))), len(row)), default=[])
        if not likeliest:
            return ImportFileError("the file is empty: it needs a header and at least one row")
        return ImportFileError(f"the file has no column {self._key!r}: set --key to one of {listed(likeliest)}")

    def layout(self, header: Sequence[str]) -> Layout:
        """Assign the columns. Raises ImportFileError if one is missing or appears twice."""
        keys = [position for position, name in enumerate(header) if name == self._key]
        keys = keys or [position for position, name in enumerate(header) if fold(name) == fold(self._key)]
        if len(keys) > 1:
            raise ImportFileError(f"the key column {self._key!r} appears more than once: remove or rename one")
        ignored = {position for position, name in enumerate(header) if self._is_ignored(name, header)}
        attributes: dict[int, Attribute] = {}
        for position, name in enumerate(header):
            attribute = None if position in ignored else self._attribute(name)
            if attribute in attributes.values():
                raise ImportFileError(f"column {name!r} repeats an earlier column: remove one, or use --ignore")
            if attribute is not None:
                attributes[position] = attribute
            elif name and self._options.ignore_unknown:
                ignored.add(position)
        missing = [one.key for one in self._attributes if one.required and one not in attributes.values()]
        if missing:
            raise ImportFileError(
                f"no column for the required {listed(missing)}: the file has {listed(header)}; "
                "add it, or pass --rename COLUMN=ATTRIBUTE"
            )
        return Layout(keys[0], attributes, frozenset(ignored))

    def unknown(self, names: Sequence[str]) -> ImportFileError:
        """Return the error for columns that hold data but match no attribute."""
        return ImportFileError(
            f"no attribute matches column {listed(names)}: "
            f"the type has {listed([one.key for one in self._attributes])}; "
            "pass --rename COLUMN=ATTRIBUTE, --ignore COLUMN or --ignore-unknown"
        )

    def _is_ignored(self, name: str, header: Sequence[str]) -> bool:
        ignore = (*self._options.ignore, *REJECTS_HEADER)
        return any(name == one if one in header else fold(name) == fold(one) for one in ignore)

    def _attribute(self, header: str) -> Attribute | None:
        name = self._renamed.get(fold(header), header)
        folded = fold(name)
        found = (
            [one for one in self._attributes if one.key == name]
            or [one for one in self._attributes if fold(one.key) == folded]
            or [one for one in self._attributes if one.name and fold(one.name) == folded]
        )
        if len(found) > 1:
            raise ImportFileError(
                f"column {header!r} matches {listed([one.key for one in found])}: choose with --rename"
            )
        if not found and name != header:
            raise ImportFileError(
                f"--rename needs one of {listed([one.key for one in self._attributes])}, got {name!r}"
            )
        return found[0] if found else None


def fold(name: str) -> str:
    """Reduce a header to what matters for matching."""
    return re.sub(r"[\s_\ufeff\u200b-]", "", unicodedata.normalize("NFKC", name).casefold())


def listed(names: Sequence[str]) -> str:
    """Quote names for a one-line message."""
    return ", ".join(repr(name[:60]) for name in names[:30]) + (", ..." if len(names) > 30 else "") or "none"
