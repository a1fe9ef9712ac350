"""Reads annotations: the fields of a class, its type arguments, and the members of a union."""

import sys
from functools import lru_cache
from types import NoneType, SimpleNamespace, get_original_bases
from typing import (
    Annotated,
    Any,
    Final,
    NoExtraItems,
    NotRequired,
    ReadOnly,
    Required,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

QUALIFIERS: Final = (Required, NotRequired, ReadOnly, Final)  # these say nothing about the value
EXTRA_ITEMS: Final = "__extra_items__"  # among the annotations of a TypedDict, that of its other keys


def class_hints(hint: Any) -> dict[str, Any]:
    """Return the annotations of a class, with the type arguments of `hint` and its bases. Raises NameError."""
    hints = _with_base_arguments(get_origin(hint) or hint)
    return {name: substituted(each, hint) for name, each in hints.items()} if get_args(hint) else hints


@lru_cache(maxsize=1024)
def _with_base_arguments(cls: Any) -> dict[str, Any]:
    """Fill in what a class has given to its bases: `T` of `Reply[T]` is Decimal in `class Price(Reply[Decimal])`."""
    declared = _declared(cls)
    hints = dict(declared)
    for base in reversed(get_original_bases(cls)):
        origin = get_origin(base) or base
        if isinstance(origin, type):
            inherited = _declared(origin)
            for name, each in class_hints(base).items():
                if name not in declared or declared[name] == inherited.get(name):
                    hints[name] = each
    return hints


def _declared(cls: type) -> dict[str, Any]:
    hints = get_type_hints(cls, include_extras=True)
    extra = vars(cls).get(EXTRA_ITEMS, NoExtraItems)
    if extra is not NoExtraItems:  # it may be a text
        names = vars(sys.modules[cls.__module__]) if cls.__module__ in sys.modules else {}
        variables = {each.__name__: each for each in cls.__type_params__}
        annotated = SimpleNamespace(__annotations__={EXTRA_ITEMS: extra})
        hints |= get_type_hints(annotated, names, variables, include_extras=True)
    return hints


def substituted(hint: Any, generic: Any) -> Any:
    """Replace type variables: `list[T]` within `Box[date]` becomes `list[date]`."""
    arguments: dict[Any, Any] = {}
    for variable, given in zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False):
        # A default may name an earlier variable.
        arguments[variable] = _replaced(given, arguments) if given is variable.__default__ else given
    return _replaced(hint, arguments)


def _replaced(hint: Any, arguments: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return arguments.get(hint, hint)
    variables = getattr(hint, "__parameters__", ())
    return hint[tuple(arguments.get(each, each) for each in variables)] if arguments and variables else hint


def stands_for(variable: TypeVar) -> Any:
    """Return the type of a variable that has got no argument."""
    return variable.__default__ if variable.has_default() else variable.__bound__ or Any


def union_members(hint: Any) -> tuple[Any, ...]:
    """Return the arguments of an annotation, without None and sentinels."""
    return tuple(each for each in get_args(hint) if each is not NoneType and type(each) is not sentinel)


def is_optional_key(hint: Any) -> bool:
    """Return whether the annotation of a TypedDict's key has NotRequired."""
    origin = get_origin(hint)
    return origin is NotRequired or (origin in (ReadOnly, Annotated) and is_optional_key(get_args(hint)[0]))
