"""Reads annotations: the fields of a class, its type arguments, and the members of a union."""

import inspect
import sys
from annotationlib import Format, call_evaluate_function, get_annotations
from collections import abc
from dataclasses import fields, is_dataclass
from functools import lru_cache
from types import NoneType, SimpleNamespace, get_original_bases
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    NewType,
    NoDefault,
    NoExtraItems,
    NotRequired,
    ReadOnly,
    Required,
    TypeAliasType,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

lazy from jobrunner.payload.libraries import is_library, note_handlers_in

QUALIFIERS: Final = (Required, NotRequired, ReadOnly, Final)  # these say nothing about the value
EXTRA_ITEMS: Final = "__extra_items__"  # among the annotations of a TypedDict, that of its other keys
CONTAINERS: Final = (
    abc.Collection,
    abc.Iterable,
    abc.Mapping,
    abc.MutableMapping,
    abc.MutableSequence,
    abc.Sequence,
)


def note_application(module_name: str) -> None:
    """Note a module that defines handlers, so that the types of its package must be resolved."""
    if note_handlers_in(module_name):
        _of_fields.cache_clear()
        aliased_by.cache_clear()


def evaluated(annotation: Any, owner: Any) -> Any:
    """Evaluate the texts and forward references in an annotation of a function, class or alias. Raises NameError.

    Linters move the import of `Sequence` under TYPE_CHECKING, and `Sequence[int]` is clear without it. A bare
    `Mapping` may be a class of the application.
    """
    names = _global_names(owner)
    text = repr(annotation)
    known = {each.__name__: each for each in CONTAINERS if f"{each.__name__}[" in text and each.__name__ not in names}
    known |= {each.__name__: each for each in getattr(owner, "__type_params__", ())}
    return get_type_hints(SimpleNamespace(__annotations__={"": annotation}), names, known, include_extras=True)[""]


def _global_names(owner: Any) -> dict[str, Any]:
    """Return the names that the annotations of a function, an alias, or a class and its bases may use."""
    if not isinstance(owner, type | TypeAliasType):
        return getattr(inspect.unwrap(owner), "__globals__", {})
    modules = [sys.modules.get(each.__module__) for each in getattr(owner, "__mro__", [owner])]
    names = {name: value for module in reversed(modules) if module for name, value in vars(module).items()}
    return {owner.__name__: owner} | names  # one that is defined in a function may name itself


def require_resolved(hint: Any) -> None:
    """Raise NameError if a name behind an alias or in a field is not defined, so that no value could be restored."""
    seen = {}  # by identity, because an annotation need not be hashable
    pending = [hint]
    while pending:
        hint = pending.pop()
        base = get_origin(hint) or hint
        if base is not Literal:
            pending += get_args(hint)[:1] if base is Annotated else get_args(hint)
        if id(base) not in seen:
            seen[id(base)] = base
            pending += _behind(hint)


def _behind(hint: Any) -> list[Any]:
    """Return the annotations by which the decoder restores a value of this one, apart from its arguments."""
    base = get_origin(hint) or hint
    if isinstance(base, TypeAliasType):
        return [substituted(aliased_by(base), hint)]
    if isinstance(base, NewType):
        return [base.__supertype__]
    if isinstance(base, TypeVar):
        return [stands_for(base)]
    if not isinstance(base, type) or hasattr(base, "__pydantic_validator__"):
        return []
    is_named_tuple = issubclass(base, tuple) and hasattr(base, "_fields")
    has_fields = is_dataclass(base) or is_named_tuple or hasattr(base, "__required_keys__")
    return [*class_hints(hint).values()] if has_fields else []


@lru_cache(maxsize=1024)
def aliased_by(alias: Any) -> Any:
    """Return what a `type` statement stands for. Raises NameError, unless the alias belongs to a library."""
    try:
        value = alias.__value__
    except NameError:
        value = call_evaluate_function(alias.evaluate_value, Format.FORWARDREF)
    try:
        return evaluated(value, alias)  # it may have names in quotes
    except NameError:
        if is_library(alias.__module__):
            return Any
        raise


def class_hints(hint: Any) -> dict[str, Any]:
    """Return the annotations of a class, with the type arguments of `hint` and its bases. Raises NameError."""
    return _with_arguments(_of_fields(get_origin(hint) or hint), hint)


@lru_cache(maxsize=1024)
def _of_fields(cls: Any) -> dict[str, Any]:
    """Leave out what cannot be resolved and is no field, such as a ClassVar."""
    hints = _with_base_arguments(cls)
    for name in [each.name for each in fields(cls)] if is_dataclass(cls) else hints:
        if isinstance(hints.get(name), NameError):
            raise NameError(f"{hints[name]} in {cls.__name__}.{name}")
    return {name: each for name, each in hints.items() if not isinstance(each, NameError)}


def _with_arguments(hints: dict[str, Any], generic: Any) -> dict[str, Any]:
    return {name: substituted(each, generic) for name, each in hints.items()} if get_args(generic) else hints


def _with_base_arguments(cls: Any) -> dict[str, Any]:
    """Fill in what a class has given to its bases: `T` of `Reply[T]` is Decimal in `class Price(Reply[Decimal])`."""
    declared = _declared(cls)
    hints = dict(declared)
    for base in reversed(get_original_bases(cls)):
        origin = get_origin(base) or base
        if isinstance(origin, type):
            inherited = _declared(origin)
            for name, each in _with_arguments(_with_base_arguments(origin), base).items():
                if name not in declared or declared[name] == inherited.get(name) or _is_copied(name, origin, cls):
                    hints[name] = each
    return hints


def _is_copied(name: str, base: type, cls: type) -> bool:
    """Return whether a TypedDict has a key from its base. Only the base's module knows the names in its annotation."""
    if not hasattr(base, "__required_keys__"):
        return False
    theirs, ours = (get_annotations(each, format=Format.FORWARDREF).get(name) for each in (base, cls))
    return ours is not None and ours == theirs


def _declared(cls: type) -> dict[str, Any]:
    """Return the annotations of a class, with a NameError in place of each that cannot be resolved."""
    try:
        hints = get_type_hints(cls, include_extras=True)
    except NameError:
        partial = get_type_hints(cls, include_extras=True, format=Format.FORWARDREF)
        hints = {name: _evaluated_or_error(each, cls) for name, each in partial.items()}
    extra = vars(cls).get(EXTRA_ITEMS, NoExtraItems)  # it may be a text
    return hints if extra is NoExtraItems else hints | {EXTRA_ITEMS: _evaluated_or_error(extra, cls)}


def _evaluated_or_error(annotation: Any, cls: type) -> Any:
    try:
        return evaluated(annotation, cls)
    except NameError as error:
        # The annotation may also hide that the key is optional.
        return NotRequired[Any] if hasattr(cls, "__required_keys__") and is_library(cls.__module__) else error


def substituted(hint: Any, generic: Any) -> Any:
    """Replace type variables: `list[T]` within `Box[date]` becomes `list[date]`."""
    arguments: dict[Any, Any] = {}
    for variable, given in zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False):
        is_default = given is getattr(variable, "__default__", NoDefault)  # an alias's `*Ts` has no such attribute
        arguments[variable] = _replaced(given, arguments) if is_default else given  # it may name an earlier variable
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
