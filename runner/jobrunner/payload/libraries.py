"""Tells the modules of a library, whose imports the user cannot move, from those of the application."""

import sys
from functools import cache
from pathlib import Path
from typing import Final
lazy from importlib.metadata import distributions

INSTALLED: Final = frozenset({"site-packages", "dist-packages"})
_with_handlers: set[str] = set()


def note_handlers_in(module_name: str) -> bool:
    """Count a module's package as the application, wherever it is installed. Returns whether the module is new."""
    is_new = module_name not in _with_handlers
    _with_handlers.add(module_name)
    return is_new


def is_library(module_name: str) -> bool:
    """Return whether a module has been installed, and neither its package nor its distribution defines handlers."""
    package = module_name.partition(".")[0]
    applications = [*_with_handlers]
    path = _file_of(module_name)
    if path is None or any(each.partition(".")[0] == package for each in applications):
        return False
    root = next((each.parent for each in path.parents if each.name == package), path.parent)
    for files in _distributions_in(root):  # this also finds those of `pip install --target`
        if path in files:
            return files.isdisjoint(map(_file_of, applications))
    return not INSTALLED.isdisjoint(path.parts)  # a system's packages may lack the list of their files


def _file_of(module_name: str) -> Path | None:
    file = getattr(sys.modules.get(module_name), "__file__", None)
    return Path(file) if file else None


@cache
def _distributions_in(root: Path) -> list[frozenset[Path]]:
    """Return the installed files of each. `Distribution.files` would also list the sources of an editable one."""
    records = [each.read_text("RECORD") or "" for each in distributions(path=[str(root)])]
    return [frozenset(root / line.partition(",")[0] for line in each.splitlines()) for each in records]
