"""Checks that --max-memory leaves room for jobs."""

from typing import Final

from jobrunner.errors import UsageError
from jobrunner.process.platforms import resident_bytes

MIB: Final = 2**20


def require_room(max_bytes: int | None) -> None:
    """Raise UsageError if a process that has run no job is too large already: so would its replacement be."""
    if max_bytes is not None and (used := resident_bytes()) >= max_bytes:
        raise UsageError(
            f"--max-memory is {max_bytes / MIB:.0f} MiB, but a new process already uses {used / MIB:.0f} MiB: "
            "raise the limit well above that"
        )
