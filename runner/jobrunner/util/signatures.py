"""Reads the signatures of an application's functions, whose annotations may name what only type checkers import."""

# ruff: noqa: TID251

import inspect
from annotationlib import Format
from collections.abc import Callable, Container
from typing import Any


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a signature in which an annotation that cannot be evaluated is a ForwardRef."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def written_parameters(function: Callable[..., Any], *, without: Container[str]) -> str:
    """Return the parameters for a message, as they are in the source: `(at: datetime, note: str = '')`."""
    try:
        signature = inspect.signature(function, annotation_format=Format.STRING)
    except Exception:  # Python cannot turn every expression back into text, such as an f-string
        signature = signature_of(function)
    shown = [each for name, each in signature.parameters.items() if name not in without]
    return inspect.Signature(shown).format(quote_annotation_strings=False)
