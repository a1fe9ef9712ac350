"""Finds a secret in an error's text, by the same rule as mdm._redact_error."""

import re
from typing import Final

REDACTED: Final = "[redacted]"
DISTINCT_LENGTH: Final = 4  # a shorter value is likely to occur inside other words
QUOTED_CHARACTERS: Final = 500


def whole_or_nothing(name: object) -> str:
    """Quote a name for an error. It is never cut, because what a cut leaves of a secret would not be recognized."""
    quoted = repr(name)
    return quoted if len(quoted) <= QUOTED_CHARACTERS else "(too long to show)"


def secret_pattern(value: str) -> str:
    """Return a regular expression for a secret. A short one matches only as a whole word."""
    escaped = re.escape(value)
    return escaped if len(value) >= DISTINCT_LENGTH else rf"(?<!\w){escaped}(?!\w)"
