"""Links inside the text of a warning or result, which stays a string so that it fits a cookie.

NUL marks a link. PostgreSQL cannot store that character, so no name, key or error can pass for one.
"""

import re
from typing import Final

from markupsafe import Markup

NAMED_JOB: Final = re.compile(r"\bjob ([0-9]{1,18})\b")


def mark(path: str, label: object) -> str:
    """Return a link to a path of the dashboard, for use in a text."""
    return f"\0{path.removeprefix('/')} {label}\0"


def job(job_id: int) -> str:
    """Return a job's ID as a link to its page."""
    return mark(f"/jobs/{job_id}", job_id)


def named_jobs(text: str) -> str:
    """Link each "job 7" in a text of the database."""
    return NAMED_JOB.sub(lambda found: mark(f"/jobs/{found[1]}", found[0]), text)


def linked(text: str, root: str) -> Markup:
    """Escape a text, and turn its marks into links below the prefix `root`."""
    parts: list[str] = text.split("\0")
    for place in range(1, len(parts), 2):
        path, _, label = parts[place].partition(" ")
        parts[place] = Markup('<a href="{}/{}">{}</a>').format(root, path.lstrip("/\\\t\r\n"), label)
    return Markup().join(parts)
