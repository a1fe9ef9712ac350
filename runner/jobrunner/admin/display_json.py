"""Read JSON for display. PostgreSQL stores values that Python cannot parse, and one must not break a list."""

import json
from typing import Any, Final

from jobrunner.util.json_depth import check_depth

SHOWN_CHARACTERS: Final = 200
# A value that only just parses would exhaust the stack later, when it is formatted.
SPARE_LEVELS: Final = 100


def load_for_display(data: str | bytes) -> Any:
    """Parse JSON, or return the start of its text if it is nested too deeply or has too long a number."""
    text = data if isinstance(data, str) else data.decode()
    try:
        if text.count("{") + text.count("[") > SPARE_LEVELS:
            padded = "[" * SPARE_LEVELS + text + "]" * SPARE_LEVELS
            json.dumps(json.loads(padded))
            check_depth(padded)
        return json.loads(text)
    except RecursionError, ValueError:
        return f"{text[:SHOWN_CHARACTERS]}… (truncated)"
