"""Settings of the kinds, read from the environment. An error is one line that names the variable.

An empty or blank variable counts as unset, because Compose files and Helm charts leave unused ones that way.
"""

import math
import os
from collections.abc import Callable, Mapping
from typing import Final

from jobrunner.errors import Snooze, UsageError
from jobrunner.util.durations import parse_duration

SNOOZE_SECONDS: Final = 60.0
TRUE: Final = ("true", "yes", "on", "1")
FALSE: Final = ("false", "no", "off", "0")


def read_settings[T](read: Callable[[Mapping[str, str]], T]) -> T:
    """Read the settings of a handler; a runner without them gives the job back, for a runner that has them."""
    try:
        return read(os.environ)
    except UsageError as error:
        raise Snooze(SNOOZE_SECONDS, str(error)) from error


def optional(environ: Mapping[str, str], name: str) -> str | None:
    """Return a variable without the white space around it, or None if it is not set."""
    return environ.get(name, "").strip() or None


def required(environ: Mapping[str, str], name: str, what: str) -> str:
    """Return a variable; raises UsageError when it is not set. `what` says what to set it to."""
    value = optional(environ, name)
    if not value:
        raise UsageError(f"{name} is not set: set it to {what}")
    return value


def flag(environ: Mapping[str, str], name: str) -> bool:
    """Return a variable as true or false, or raise UsageError. It is false if it is not set."""
    text = optional(environ, name) or "false"
    if text.lower() not in (*TRUE, *FALSE):
        raise UsageError(f"{name} is {text!r}: set it to true or false")
    return text.lower() in TRUE


def number(environ: Mapping[str, str], name: str, default: float) -> float:
    """Return a variable as a number above 0, or raise UsageError. A *_SECONDS variable may be a duration."""
    text = optional(environ, name)
    # Kubernetes sets JOBRUNNER_SMTP_PORT to such an address for a Service named jobrunner-smtp.
    if not text or (name.endswith("_PORT") and text.startswith("tcp://")):
        return default
    try:
        has_unit = name.endswith("_SECONDS") and (text[-1].isalpha() or ":" in text)
        value = parse_duration(text).total_seconds() if has_unit else float(text)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise UsageError(f"{name} is {text!r}: set it to a number above 0, or unset it to use {default:g}")
    return value
