"""Turn comments, help texts and type names into Markdown."""

import re
from typing import Final

# The comments on ddm_entity cite the specification. An upgrade cannot reword them without waiting for index builds.
CLAUSE: Final = re.compile(r" \(S\d+\.\d+\)|, D\d+(?=\))")


def prose(text: str) -> str:
    """Drop clause numbers, and keep markdown from reading <host> as a tag and two stars as emphasis."""
    return CLAUSE.sub("", text).replace("<", "&lt;").replace("*", "\\*")


def cell(text: str) -> str:
    """Return the text as the content of a table cell."""
    return prose(text).replace("|", "\\|").replace("\n", " ")


def short_types(text: str) -> str:
    """Replace the SQL standard's long type names with PostgreSQL's short ones."""
    return text.replace("timestamp with time zone", "timestamptz").replace("double precision", "float8")
