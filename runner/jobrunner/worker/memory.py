"""Measures this process for --max-memory."""

from __future__ import annotations

import resource
import sys
from pathlib import Path
from typing import Final

from jobrunner.errors import UsageError

MIB: Final = 2**20


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak on a system without /proc."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def require_room(max_bytes: int | None) -> None:
    """Raise UsageError if a process that has run no job is too large already: so would its replacement be."""
    if max_bytes is not None and (used := resident_bytes()) >= max_bytes:
        raise UsageError(
            f"--max-memory is {max_bytes / MIB:.0f} MiB, but a new process already uses {used / MIB:.0f} MiB: "
            "raise the limit well above that"
        )
