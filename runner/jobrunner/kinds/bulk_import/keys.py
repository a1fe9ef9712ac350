"""Spells a key of several columns: its parts, joined with a bar.

Entities are stored under this spelling, so it must never change.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

# What mdm._clean_text trims from a whole key. The database also settles case and Unicode form.
WHITE_SPACE: Final = (
    " \t\n\v\f\r\x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u200b"
    "\u2028\u2029\u202f\u205f\u2060\u3000\ufeff"
)
PART: Final = re.compile(r"(?:\\.|[^\\|])+")
ESCAPE: Final = re.compile(r"\\(.)")


def key_part(cell: Any) -> str:
    """Return a cell as a part of a key, or "" if it cannot be one."""
    return cell.strip(WHITE_SPACE) if isinstance(cell, str) else ""


def join_key(cells: Iterable[Any]) -> str | None:
    """Return the key, or None if a part is missing. Bars and backslashes are escaped, so that no two keys collide."""
    parts = [key_part(cell).replace("\\", "\\\\").replace("|", "\\|") for cell in cells]
    return "|".join(parts) if all(parts) else None


def split_key(key: str) -> list[str]:
    """Return the parts that `join_key` has joined."""
    return [ESCAPE.sub(r"\1", part) for part in PART.findall(key)]
