"""Attributes a warning to the line of the application that called this package."""

import sys
import warnings
from dataclasses import dataclass, field
from typing import Any, Final

PACKAGE: Final = __name__.partition(".")[0]


@dataclass(frozen=True, slots=True)
class CallSite:
    """A line of the application. Unlike a `stacklevel`, it can still be blamed after the call has returned."""

    filename: str
    line: int
    module_globals: dict[str, Any] = field(compare=False, repr=False)

    def warn(self, message: str, category: type[Warning]) -> None:
        """Warn as if from this line. By default, Python shows a message once per line."""
        module = self.module_globals.get("__name__", "<string>")
        shown = self.module_globals.setdefault("__warningregistry__", {})
        warnings.warn_explicit(message, category, self.filename, self.line, module, shown)


def call_site() -> CallSite:
    """Return the innermost caller outside this package."""
    frame = sys._getframe(1)
    while frame.f_back and str(frame.f_globals.get("__package__")).partition(".")[0] == PACKAGE:
        frame = frame.f_back
    return CallSite(frame.f_code.co_filename, frame.f_lineno, frame.f_globals)
