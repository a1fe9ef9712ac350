"""Tells from a handler's code whether a result may follow `finish`, which has to be known before that commits.

Only then does a job pay for keeping its parents waiting. A late result is stored whatever the answer.
"""

import dis
import inspect
from enum import Enum, auto
from itertools import pairwise
from types import CodeType

from jobrunner.job import Handler, traits_of


class Returns(Enum):
    """What a handler's code can return."""

    NOTHING = auto()
    UNKNOWN = auto()  # it is no function, or a decorator surrounds a function that returns nothing
    VALUE = auto()


def returns_of(handler: Handler) -> Returns:
    """Return what the application's function behind a handler can return."""
    function = traits_of(handler).kind_function or handler
    inner = inspect.unwrap(function)
    code = getattr(inner, "__code__", None)
    if not isinstance(code, CodeType):
        return Returns.UNKNOWN
    if _returns_value(code):
        return Returns.VALUE
    return Returns.NOTHING if inner is function else Returns.UNKNOWN


def _returns_value(code: CodeType) -> bool:
    """Anything but a certain None counts as a value, so that unfamiliar bytecode costs time and not a result."""
    return any(
        instruction.opname.startswith("RETURN_")
        and instruction.opname != "RETURN_GENERATOR"
        and (instruction.is_jump_target or not _loads_none(previous))
        for previous, instruction in pairwise(dis.get_instructions(code))
    )


def _loads_none(instruction: dis.Instruction) -> bool:
    return instruction.opname in ("LOAD_CONST", "LOAD_COMMON_CONSTANT") and instruction.argrepr == "None"
