"""A file without a name, also in a container whose file system is read-only."""

import os
from tempfile import TemporaryFile
from typing import IO, Final

SHARED_MEMORY: Final = "/dev/shm"  # Docker and Kubernetes keep it writable


def anonymous_file() -> IO[bytes]:
    """Open an empty file for reading and writing, which disappears when it is closed. Raises OSError."""
    if hasattr(os, "memfd_create"):  # not on macOS, nor in some builds of Python for Linux
        return open(os.memfd_create("jobrunner"), "w+b")
    try:
        return TemporaryFile()
    except OSError:
        if not os.access(SHARED_MEMORY, os.W_OK):
            raise
        return TemporaryFile(dir=SHARED_MEMORY)
