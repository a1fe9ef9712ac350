"""Find and read the package's SQL files, and the lists that give their order."""

import hashlib
import posixpath
import re
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

from jobrunner.errors import SchemaError

PHASES: Final = ("inventory", "preflight", "migrations", "repeatable", "cleanup")
INCLUDE: Final = re.compile(r"\\ir (\S+)")


@cache
def data_dir(name: str) -> Path:
    """Return the directory `sql`, `migrations` or `docs`: of the installed wheel, else of the checkout."""
    here = Path(__file__).resolve().parents[1]
    candidates = (here / "_data" / name, here.parents[1] / name)
    found = next((path for path in candidates if path.is_dir()), None)
    if found is None:
        raise SchemaError(f"the package has no {name}/ directory: install it again")
    return found


def listed_files(list_name: str) -> list[str]:
    r"""Return the paths, relative to sql/, that a list includes with `\ir`."""
    paths = []
    for number, line in enumerate(text_of(list_name).splitlines(), 1):
        if include := INCLUDE.fullmatch(line.strip()):
            paths.append(posixpath.normpath(posixpath.join(posixpath.dirname(list_name), include[1])))
        elif line.strip() and not line.startswith("--"):
            raise SchemaError(rf"sql/{list_name}:{number} is neither a comment nor an \ir line")
    return paths


def phase_lists(phase: str, *, engine_only: bool = False) -> list[str]:
    """Return the lists of an installation phase: the engine's, then that of the built-in kinds."""
    folders = ["setup"] if engine_only else ["setup", "kinds/setup"]
    return [f"{folder}/{phase}.sql" for folder in folders]


def phase_files(phase: str, *, engine_only: bool = False) -> list[str]:
    """Return the files of an installation phase, in order."""
    return [path for name in phase_lists(phase, engine_only=engine_only) for path in listed_files(name)]


def obstacle_files() -> list[str]:
    """Return the files of the preflight that find and report obstacles. They also run in a read-only session."""
    return [path for path in phase_files("preflight") if path.startswith("setup/obstacles/")]


def migration_files(*, engine_only: bool = False) -> dict[str, str]:
    """Return the path of each migration by its id, in order."""
    return {Path(path).stem: path for path in phase_files("migrations", engine_only=engine_only)}


def schema_revision() -> int:
    """Return the revision of this package's SQL, which is also the lowest that the package works with."""
    [revision] = re.findall(r"mdm\.schema_revision = (\d+);", text_of("setup/revision.sql"))
    return int(revision)


def migration_checksum(path: str) -> str:
    """Return the checksum that the database records for a migration: that of its quoted statements."""
    return hashlib.sha256(migration_statements(path).encode()).hexdigest()


def migration_statements(path: str) -> str:
    """Return the statements that a migration's file quotes."""
    parts = text_of(path).split("$migration$")
    if len(parts) != 3 or parts[2].strip() != ");":
        raise SchemaError(f"sql/{path} must be one call of pg_temp.migrate: put further changes in a new migration")
    return parts[1]


def text_of(path: str) -> str:
    """Return the text of a file below sql/."""
    return (data_dir("sql") / path).read_text(encoding="utf-8")


def hashes_of(paths: Sequence[str]) -> dict[str, str]:
    """Return the SHA-256 of each file by its path."""
    return {path: hashlib.sha256(text_of(path).encode()).hexdigest() for path in paths}
