"""Saves an exception as JSON, and builds it again in a later run of its handler.

Nothing is pickled, and no constructor of the exception's own runs. An attribute that has no JSON form, such as an HTTP
response, becomes a placeholder, which stops the run if the handler uses it. Later releases read this form.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import chain
from types import FrameType, MemberDescriptorType
from typing import Any, Final, NoReturn
from uuid import UUID

from jobrunner.payload.encoding import SCALARS

VALUE_CHARACTERS: Final = 65536  # of one attribute, and of the message
MAX_DEPTH: Final = 12
STAND_IN: Final = "_is_stand_in"  # marks a subclass that only supplies the message
# By tag, a type with the functions that write and read its text.
TEXTS: Final[dict[str, tuple[type, Callable[[Any], str], Callable[[str], Any]]]] = {
    "bytes": (bytes, bytes.hex, bytes.fromhex),
    "decimal": (Decimal, str, Decimal),
    "uuid": (UUID, str, UUID),
    "datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, time.isoformat, time.fromisoformat),
    "timedelta": (timedelta, lambda span: str(span // span.resolution), lambda text: timedelta(microseconds=int(text))),
}
COLLECTIONS: Final[dict[str, type]] = {each.__name__: each for each in (list, tuple, set, frozenset)}

Stop = Callable[[str], NoReturn]  # ends the run, for a reason


class CannotRebuild(Exception):
    """Its text is the reason."""


def save_error(error: BaseException, seconds: float) -> str:
    """Return the JSON text of what a step raised after some seconds. Raises CannotRebuild."""
    if isinstance(error, asyncio.CancelledError):
        return json.dumps({"cancelled_after": seconds})
    try:
        text = json.dumps(_save_exception(error, 0))
    except Exception as reason:
        raise CannotRebuild(f"it cannot be read ({type(reason).__name__})") from reason
    _Builder(_refuse, known=type(error)).build(text)
    return text


def cancelled_after(text: str) -> float | None:
    """If the handler cancelled the step, as `asyncio.timeout` does, return after how many seconds."""
    seconds: float | None = json.loads(text).get("cancelled_after")
    return seconds


def rebuild_error(text: str, stop: Stop) -> Exception:
    """Return the exception of `save_error`. Raises CannotRebuild."""
    return _Builder(stop).build(text)


def _refuse(reason: str) -> NoReturn:
    raise CannotRebuild(reason)


# -- saving


def _save_exception(error: BaseException, depth: int) -> dict[str, Any]:
    """A built-in class such as OSError keeps a part of its state outside `args`, and gives it to `__reduce__`."""
    kind = type(error).__bases__[0] if STAND_IN in vars(type(error)) else type(error)
    slots = {
        name: getattr(error, name)
        for base in kind.__mro__
        for name, member in vars(base).items()
        if isinstance(member, MemberDescriptorType) and "__slots__" in vars(base) and hasattr(error, name)
    }
    _, arguments, *state = _built_in_base(kind).__reduce__(error)
    attributes = {**(state[0] if state and isinstance(state[0], dict) else {}), **vars(error), **slots}
    return {
        "class": [kind.__module__, kind.__qualname__],
        "message": str(error)[:VALUE_CHARACTERS],
        "new": None if arguments is error.args else [_save_limited(each, depth) for each in arguments],
        "args": [_save_limited(each, depth) for each in error.args],
        "attributes": {name: _save_limited(each, depth) for name, each in attributes.items()},
        "cause": _save_limited(error.__cause__, depth + MAX_DEPTH // 4),
    }


def _save_limited(value: object, depth: int) -> Any:
    saved = _save_value(value, depth + 1)
    return saved if len(json.dumps(saved)) <= VALUE_CHARACTERS else {"unsaved": type(value).__name__}


def _save_value(value: Any, depth: int) -> Any:
    """Return a scalar, or an object whose only key is a tag."""
    kind = type(value)
    if kind in SCALARS:
        return value
    if depth <= MAX_DEPTH:
        if COLLECTIONS.get(kind.__name__) is kind:
            return {kind.__name__: [_save_value(each, depth + 1) for each in value]}
        if kind is dict:
            return {"dict": [[_save_value(each, depth + 1) for each in pair] for pair in value.items()]}
        if issubclass(kind, Exception):
            return {"error": _save_exception(value, depth)}
        if issubclass(kind, Enum):
            return {"enum": [kind.__module__, kind.__qualname__, _save_value(value.value, depth + 1)]}
        for tag, (known, write, _) in TEXTS.items():
            if kind is known:
                return {tag: write(value)}
    return {"unsaved": kind.__name__}


def _built_in_base(kind: type[BaseException]) -> Any:
    bases = [each for each in kind.__mro__ if each.__module__ == "builtins" and issubclass(each, BaseException)]
    return max(bases, key=lambda each: each.__basicsize__)


# -- rebuilding


class Unsaved:
    """Stands for a value that could not be saved. Any use that could decide what the handler does stops the run."""

    def __init__(self, type_name: str, stop: Stop) -> None:
        self.__type_name = type_name
        self.__stop = stop

    def __repr__(self) -> str:
        return f"<unsaved {self.__type_name}>"

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # libraries probe for these
            raise AttributeError(name)
        self._refuse()

    def _refuse(self, *_: object) -> NoReturn:
        self.__stop(f"the handler uses a part of it that could not be saved, of type {self.__type_name}")

    __bool__ = __eq__ = __ne__ = __hash__ = __len__ = __iter__ = __getitem__ = __contains__ = __call__ = _refuse
    __lt__ = __le__ = __gt__ = __ge__ = __int__ = __float__ = _refuse


class _Builder:
    """Builds one exception. `known` is its class, if the caller has that."""

    def __init__(self, stop: Stop, known: type | None = None) -> None:
        self._stop = stop
        self._known = known
        self._is_building = True

    def build(self, text: str) -> Exception:
        try:
            return self._exception(json.loads(text))
        finally:
            self._is_building = False

    def _use_unsaved(self, reason: str) -> NoReturn:
        (_refuse if self._is_building else self._stop)(reason)

    def _exception(self, saved: dict[str, Any]) -> Exception:
        module, name = saved["class"]
        kind = self._class(module, name, Exception)
        try:
            error = self._instance(kind, saved)
            if not _has_message(error, saved["message"]):  # it is made from a part that could not be saved
                members = {"__str__": lambda _: saved["message"], "__module__": kind.__module__, STAND_IN: True}
                error = self._instance(type(kind)(kind.__name__, (kind,), members), saved)
        except CannotRebuild:
            raise
        except Exception as reason:
            raise CannotRebuild(f"{kind.__name__} cannot be built from its attributes") from reason
        return error

    def _instance(self, kind: type[Exception], saved: dict[str, Any]) -> Exception:
        args = tuple(map(self._value, saved["args"]))
        new = args if saved["new"] is None else tuple(map(self._value, saved["new"]))
        base = _built_in_base(kind)
        error: Exception = base.__new__(kind, *new)
        base.__init__(error, *new)
        vars(BaseException)["args"].__set__(error, args)
        for name, value in saved["attributes"].items():
            if isinstance(slot := getattr(kind, name, None), MemberDescriptorType):
                slot.__set__(error, self._value(value))
            else:
                vars(error)[name] = self._value(value)
        if isinstance(cause := self._value(saved["cause"]), Exception):
            vars(BaseException)["__cause__"].__set__(error, cause)
        return error

    def _value(self, saved: Any) -> Any:
        if not isinstance(saved, dict):
            return saved
        [(tag, content)] = saved.items()
        with suppress(CannotRebuild, ValueError):
            if tag in COLLECTIONS:
                return COLLECTIONS[tag](map(self._value, content))
            if tag in TEXTS:
                return TEXTS[tag][2](content)
            if tag == "dict":
                return {self._value(key): self._value(each) for key, each in content}
            if tag == "error":
                return self._exception(content)
            if tag == "enum":
                return self._class(content[0], content[1], Enum)(self._value(content[2]))
        return Unsaved(content if tag == "unsaved" else tag, self._use_unsaved)

    def _class(self, module: str, name: str, base: type) -> Any:
        """Find a class by its name. One that a function has defined is looked for in the handler's variables first."""
        named = _named(module, name)  # it may be an alias of a class that has been renamed or moved
        if isinstance(named, type) and issubclass(named, base):
            return named
        for each in chain([self._known], _local_values()):
            if _is_class(each, base, module, name):
                return each
        found = {each for each in _subclasses(base) if _is_class(each, base, module, name)}
        if len(found) == 1:
            return found.pop()
        raise CannotRebuild(f"its class {module}.{name} was not found")


def _is_class(value: Any, base: type, module: str, name: str) -> bool:
    if not (issubclass(type(value), type) and issubclass(value, base)):
        return False
    return (value.__module__, value.__qualname__) == (module, name) and STAND_IN not in vars(value)


def _has_message(error: Exception, message: str) -> bool:
    try:
        return str(error)[:VALUE_CHARACTERS] == message
    except Exception:
        return False


def _named(module: str, name: str) -> Any:
    """Return what has this name now, or None. The step may have been the only one to import its module."""
    try:
        if module not in sys.modules and not module.endswith("__main__"):
            importlib.import_module(module)
        found: Any = sys.modules[module]
        for part in name.split("."):
            found = getattr(found, part)
    except Exception:
        return None
    return found


def _local_values() -> Iterator[object]:
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        yield from list(frame.f_locals.values())
        frame = frame.f_back


def _subclasses(base: type) -> Iterator[type]:
    subclasses: list[type] = type.__subclasses__(base)
    for each in subclasses:
        yield each
        yield from _subclasses(each)
