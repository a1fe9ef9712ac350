"""The interface between virus_scan and a scanner: one content at a time, one verdict on the whole content."""

from collections.abc import Iterable
from typing import Protocol


class Scanner(Protocol):
    """Looks for malware."""

    def scan(self, chunks: Iterable[bytes], size_bytes: int) -> str | None:
        """Scan a content of `size_bytes`; returns the name of the malware, or None when the whole content is clean.

        Raises ScanRefused or ScannerUnavailable, and the errors of reading the chunks. RateLimited holds back all
        scans without using their attempts.
        """


class ScanRefused(Exception):
    """The scanner does not scan the whole of this content, for instance because it is too large. Do not try again."""


class ScannerUnavailable(Exception):
    """The scanner gave no valid answer: it was not reached, timed out or hung up. Another try may help."""
