"""Runs the submodules that a package of handlers imports with `lazy import`, because only that registers theirs."""

import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Final

# Modules that a lazy import has named, and that have not run. `lazy from a import b` adds "a.b", whatever `b` is.
_PENDING: Final[set[str]] = sys.lazy_modules


def import_lazy_submodules(package: str) -> None:
    """Import the modules below a package that are waiting for their first use, and those that they name in turn."""
    tried: set[str] = set()
    while names := {name for name in _PENDING.copy() if name.startswith(f"{package}.")} - tried:
        tried |= names
        for name in sorted(names):
            _import_if_module(name)


def import_lazy_submodules_around(jobs: object) -> None:
    """Do the same for each of the application's packages that has this `Jobs`."""
    paths = [name.split(".") for name in _PENDING.copy() if not name.startswith("jobrunner.")]
    for package in sorted({".".join(path[:end]) for path in paths for end in range(1, len(path))}):
        if any(each is jobs for each in [*getattr(sys.modules.get(package), "__dict__", {}).values()]):
            import_lazy_submodules(package)


def _import_if_module(name: str) -> bool:
    if name in sys.modules:
        return True
    package, _, last = name.rpartition(".")
    if not package or not _import_if_module(package):
        return False
    names = vars(sys.modules[package])
    if "__path__" not in names or find_spec(name) is None:  # a function, or an optional module that is absent
        return False
    # After `lazy from .send import send`, the package's `send` must remain the function, and not become the module.
    kept = {last: getattr(sys.modules[package], last)} if last in names else {}
    import_module(name)
    names.update(kept)
    return True
