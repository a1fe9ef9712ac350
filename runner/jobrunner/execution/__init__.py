"""The rules of an attempt: what a handler may do with `ctx`, and how the attempt ends.

The runner and `jobrunner.testing` share the context (`attempt`), the call of the handler (`outcome`), steps and waits
(`workflows`) and the rules of bulk calls (`bulk`). They differ only in storage and connection: `worker.run.context` or
`inline`.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

_MOVED: Final = {
    f"{__name__}.{name}": f"{__name__}.workflows.{name}"
    for name in (
        "atomic_blocks",
        "fingerprints",
        "history",
        "list_items",
        "saved_errors",
        "step_order",
        "steps",
        "task_state",
        "unawaited",
        "waits",
    )
}


class _FormerPaths:
    """Imports the modules of `workflows` under their names in 0.7.0.

    Unlike `jobrunner.aliases`, it does so on demand, because every `import jobrunner` loads this package.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, cast(Any, self)) if name in _MOVED else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(_MOVED[module.__name__])


sys.meta_path.append(_FormerPaths())
