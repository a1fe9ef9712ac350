"""Finds a secret in an error's text, by the same rule as mdm._redact_error."""

import re
from typing import Final

REDACTED: Final = "[redacted]"
DISTINCT_LENGTH: Final = 4  # a shorter value is likely to occur inside other words


def secret_pattern(value: str) -> str:
    """Return a regular expression for a secret. A short one matches only as a whole word."""
    escaped = re.escape(value)
    return escaped if len(value) >= DISTINCT_LENGTH else rf"(?<!\w){escaped}(?!\w)"
