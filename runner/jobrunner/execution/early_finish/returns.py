"""Tells from a handler's code whether a result may follow `finish`, which has to be known before that commits.

Only then does a job pay for keeping its parents waiting. Anything but a certain None counts as a value, so that
unfamiliar code costs time and not a result.
"""

import contextlib
import dis
from functools import partial
from itertools import pairwise
from types import CodeType, FunctionType, MethodType
from typing import Any

from jobrunner.model.job import RESULT_SOURCES


def may_return_value(handler: Any) -> bool:
    """Return False if calling the handler, and awaiting it, can only give None."""
    sort = type(handler)  # a proxy or a compiled function may deceive `isinstance`
    if sort is partial:
        return may_return_value(handler.func)
    if sort is MethodType:
        return may_return_value(handler.__func__)
    if sort is not FunctionType:
        return type(sort.__call__) is not FunctionType or may_return_value(sort.__call__)
    if handler in RESULT_SOURCES:
        return may_return_value(RESULT_SOURCES[handler])
    if handler.__globals__ is vars(contextlib) and "ContextDecorator." in handler.__code__.co_qualname:
        return may_return_value(handler.__wrapped__)  # such as Django's @transaction.atomic
    return _returns_value(handler.__code__)


def _returns_value(code: CodeType) -> bool:
    return any(
        instruction.opname.startswith("RETURN_")
        and instruction.opname != "RETURN_GENERATOR"
        and (instruction.is_jump_target or not _loads_none(previous))
        for previous, instruction in pairwise(dis.get_instructions(code))
    )


def _loads_none(instruction: dis.Instruction) -> bool:
    return instruction.opname in ("LOAD_CONST", "LOAD_COMMON_CONSTANT") and instruction.argrepr == "None"
