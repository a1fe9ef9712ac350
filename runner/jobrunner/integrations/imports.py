"""Calls functions when a module has been imported, before the application can use it."""

import logging
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from importlib import _bootstrap
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from jobrunner.process.logs import event


class ImportHooks:
    """A finder for `sys.meta_path`. It calls the functions of each module once, and imports no module by itself."""

    def __init__(self, hooks: Mapping[str, Sequence[Callable[[], None]]]) -> None:
        self._waiting = dict(hooks)
        self._locks = {name: threading.RLock() for name in hooks}
        self._installing = threading.Lock()

    def install(self) -> None:
        """Call the functions of the modules that are there, and watch for the others."""
        with self._installing:
            if self not in sys.meta_path:
                sys.meta_path.insert(0, self)
        for name in list(self._waiting):
            # A thread that began its import earlier has passed this finder, and may not have reached `sys.modules`.
            _bootstrap._lock_unlock_module(name)  # type: ignore[attr-defined]
            if sys.modules.get(name) is not None:
                _bootstrap._lock_unlock_module(name)  # type: ignore[attr-defined]  # or one has begun just now
                self._call_hooks(name)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in self._waiting:
            return None
        finders: list[Any] = list(sys.meta_path)
        for finder in finders[finders.index(self) + 1 :]:
            spec: Any = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and _Loader(spec, lambda: self._call_hooks(name))
                return spec  # type: ignore[no-any-return]
        return None

    def _call_hooks(self, name: str) -> None:
        with self._locks[name]:
            for hook in self._waiting.get(name, ()):
                try:
                    hook()
                except Exception as error:  # it must not fail the application's import
                    event(logging.ERROR, "integration_failed", module=name, error=repr(error))
            self._waiting.pop(name, None)  # last, so that other threads wait for the lock until then


class _Loader:
    """Stands in for a module's loader until the module runs. Other threads wait for the import, and so for `then`."""

    def __init__(self, spec: Any, then: Callable[[], None]) -> None:
        self._spec = spec
        self._loader = spec.loader
        self._then = then

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        if self._spec.loader is self:  # another hook may have wrapped this one
            module.__loader__ = self._spec.loader = self._loader
        self._loader.exec_module(module)
        self._then()
