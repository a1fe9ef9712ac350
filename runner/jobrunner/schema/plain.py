"""The installer as one SQL statement, for other migration tools.

sql/setup/plain.sql has all the logic. This module and bin/migrate-sql only fill in the same options and files.
"""

import hashlib
import re
from typing import Final

from jobrunner.schema.files import PHASES, listed_files, phase_lists, text_of

PLACEHOLDER: Final = "  -- [generated]\n"
START_FILES: Final = ("setup/lock.sql", "setup/check_database.sql", "setup/session.sql")


def plain_sql(*, engine_only: bool = False, no_roles: bool = False) -> str:
    """Return a statement that does what `migrate` does with these options. Needs no database."""
    engine_only = engine_only or no_roles
    lists = [name for phase in PHASES for name in phase_lists(phase, engine_only=engine_only)]
    files = [("start", path) for path in START_FILES]
    files += [(name, path) for name in lists for path in listed_files(name)]
    rows = ",\n".join(f"['{name}', '{path}', $file${_escaped(text_of(path))}$file$]" for name, path in files)
    checksum = hashlib.sha256("".join(name + path + text_of(path) for name, path in files).encode()).hexdigest()
    declarations = (
        f"  c_engine_only constant boolean := {str(engine_only).lower()};\n"
        f"  c_no_roles constant boolean := {str(no_roles).lower()};\n"
        f"  c_checksum constant text := '{checksum}';\n"
        f"  c_files constant text[] := array[\n{rows}];\n"
    )
    return text_of("setup/plain.sql").replace(PLACEHOLDER, declarations)


def _escaped(text: str) -> str:
    """Hide what migration tools rewrite: backslashes, question marks and comments at the start of a line."""
    return re.sub(r"\n(?=.)", "\n  ", text).replace("\\", "<backslash>").replace("?", "<question>")
