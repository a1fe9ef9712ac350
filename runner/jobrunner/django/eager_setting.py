"""JOBRUNNER["EAGER"], which switches eager mode on for a whole test suite."""

import atexit
from contextlib import ExitStack
from typing import Any, Final

from django.conf import settings
from django.core import checks

lazy from jobrunner.testing import eager

_eager_mode: Final = ExitStack()


def apply_eager_setting(*, setting: str = "JOBRUNNER", **signal: Any) -> None:
    """Follow the setting, at startup and whenever `override_settings` changes it."""
    if setting != "JOBRUNNER":
        return
    _eager_mode.close()
    if _is_eager():
        _eager_mode.enter_context(eager())
        atexit.register(_eager_mode.close)  # before the interpreter clears the modules that it needs


def check_not_eager(**options: Any) -> list[Any]:
    """Warn in `manage.py check --deploy`."""
    message = "JOBRUNNER['EAGER'] runs jobs inside the request that enqueues them: set it only for tests"
    return [checks.Warning(message, id="jobrunner.W002")] if _is_eager() else []


def _is_eager() -> bool:
    return bool(getattr(settings, "JOBRUNNER", {}).get("EAGER"))
