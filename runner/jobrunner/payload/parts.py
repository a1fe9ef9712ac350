"""Walks through a Python value: its collections, dataclasses and models."""

from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from decimal import Decimal
from typing import Any

from jobrunner.payload.encoding import DICTS, SCALARS


def attributes_of(value: Any) -> dict[str, Any] | None:
    """Return the fields of a dataclass or model."""
    if is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in fields(value)}
    if hasattr(type(value), "model_fields"):
        return {name: getattr(value, name, None) for name in type(value).model_fields} | (value.model_extra or {})
    return None


def parts_of(value: Any) -> Iterator[Any]:
    """Yield a value and everything in it."""
    yield value
    if type(value) in SCALARS:
        return
    inner = attributes_of(value) or value
    if isinstance(inner, (*DICTS, list, tuple, set, frozenset)):
        for each in inner.items() if isinstance(inner, DICTS) else inner:
            yield from parts_of(each)


def numbers_in(value: Any) -> int:
    """Count the numbers that JSON writes as text: Decimals and integer keys."""
    return sum(
        sum(type(key) is int for key in part) if isinstance(part, DICTS) else isinstance(part, Decimal)
        for part in parts_of(value)
    )
