"""ZIP files with and without the test marker, and their scan by a real clamd."""

import io
import zipfile
from unittest.mock import patch

from devkit.demo.clamd import MARKER
from jobrunner.kinds.scan import archives
from jobrunner.kinds.scan.clamd import MAX_BYTES, Clamd, ClamdSettings

MIB = 1 << 20
INFECTED = b"some words " * 50 + MARKER
HARMLESS = b"some words " * 50


def scan(clamd, content, piece_bytes=MIB, **settings):
    pieces = (content[start : start + piece_bytes] for start in range(0, len(content), piece_bytes))
    found = Clamd(ClamdSettings(str(clamd), skip_probes=True, **settings)).scan(pieces, len(content))
    return found and found.removesuffix(".UNOFFICIAL")


class Pipe(io.BytesIO):
    """A writer cannot go back in it, and so puts each member's sizes behind its data."""

    def seek(self, *arguments):
        raise OSError


def zipped(*members, method=zipfile.ZIP_DEFLATED, zip64=False, file=io.BytesIO):
    packed = file()
    with zipfile.ZipFile(packed, "w", method) as archive:
        for number, member in enumerate(members):
            with archive.open(str(number), "w", force_zip64=zip64) as opened:
                opened.write(member)
    return packed.getvalue()


def zip64(*members, **options):
    return zipped(*members, zip64=True, **options)


def zip64_throughout(member):
    with patch("zipfile.ZIP64_LIMIT", 0):
        return zip64(member)


def parts_of(content, max_bytes=MAX_BYTES):
    file = io.BytesIO()
    file.write(content)
    return [b"".join(part) for part in archives.skipped_parts(file, max_bytes, set())]
