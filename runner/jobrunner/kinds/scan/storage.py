"""The storage of attachments: the interface that virus_scan needs, and a directory that implements it."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from jobrunner.errors import UsageError
from jobrunner.kinds.environ import required
from jobrunner.platforms import READ_WITHOUT_WAITING

DIR: Final = "JOBRUNNER_STORAGE_DIR"
BUCKET: Final = "JOBRUNNER_S3_BUCKET"


class ContentUnavailable(Exception):
    """The content is missing or unreadable. Another try may help."""


class WrongSize(ContentUnavailable):
    """The content is not as long as the attachment says."""


class ContentRefused(Exception):
    """The key cannot name a content of this storage. Do not try again."""


class Storage(Protocol):
    """Maps keys to contents."""

    def open(self, key: str) -> BinaryIO:
        """Open a content for reading; raises ContentUnavailable or ContentRefused."""


class DirectoryStorage:
    """A Storage in a directory: the key is a path below it."""

    def __init__(self, root: Path) -> None:
        self._root = root.resolve()

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> DirectoryStorage:
        """Read JOBRUNNER_STORAGE_DIR; raises UsageError unless it names a directory."""
        root = Path(required(environ, DIR, f"the directory that holds the attachments, or set {BUCKET}"))
        if not root.is_dir():
            raise UsageError(f"{DIR} is {str(root)!r}, which is not a directory: create it, or correct the variable")
        return cls(root)

    def open(self, key: str) -> BinaryIO:
        """Open a regular file below the directory. Symbolic links must not lead out of it."""
        path = self._path(key)
        try:
            content = os.fdopen(os.open(path, READ_WITHOUT_WAITING), "rb")
        except OSError as error:
            raise ContentUnavailable(f"storage key {key!r}: {error.strerror}") from error
        if not stat.S_ISREG(os.fstat(content.fileno()).st_mode):
            content.close()
            raise ContentRefused(f"storage key {key!r} is not a regular file")
        return content

    def _path(self, key: str) -> Path:
        """Return the file's path; raises ContentRefused when the key leads out of the directory."""
        try:
            path = (self._root / key).resolve()
        except (OSError, ValueError, RuntimeError) as error:
            raise ContentRefused(f"storage key {key!r} is not a path") from error
        if not key or Path(key).anchor or path == self._root or not path.is_relative_to(self._root):
            raise ContentRefused(f"storage key {key!r} leads out of the storage")
        return path
