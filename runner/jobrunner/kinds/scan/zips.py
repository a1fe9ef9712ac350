"""Finds the ZIP files in a file, wherever they begin, and tells which of their members clamd skips."""

import io
import struct
import zlib
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Final
from zipfile import ZIP_BZIP2, ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile, ZipInfo
lazy import bz2

from jobrunner.kinds.scan import formats
from jobrunner.kinds.scan.packed import END_MARK, LOCAL_MARK, PIECE_BYTES, ZIP64_SIZE, Directory, Member, read_range
from jobrunner.kinds.scan.scanner import ScanRefused

STARTS: Final = (LOCAL_MARK, b"PK\7\x08", b"PK00")  # the others begin an archive that was meant to be split
LOCAL: Final = struct.Struct("<4s4xH8xLLHH")  # the mark, the method, both sizes, and the lengths of name and extra
# The header of a member with ZIP64 sizes, or with one of METHOD_NAMES. Many programs contain the mark alone.
SKIPPED_HEADER: Final = (
    rb"(?s)PK\x03\x04[\x0a-\x3f][\0-\x14]..(?:[\0\x08\x09\x0c]\0.{8}(?:.{4})?\xff{4}|[\x0e\x5d\x5f\x62]\0)"
)
ZIP64_EXTRA: Final = 1
ZIP64_LOCATOR: Final = (b"PK\6\7", 20)  # its mark, and how far that is before the end record
ENCRYPTED: Final = 0x1
CLAMD_METHODS: Final = (0, 6, 8, 9, 12)  # stored, implode, deflate, deflate64 and bzip2
METHOD_NAMES: Final = frozendict({14: "LZMA", 93: "Zstandard", 95: "XZ", 98: "PPMd"})
MAX_FALSE_ENDS: Final = 20  # each can make zipfile read the whole file
DAMAGED: Final = "a damaged, split or incomplete ZIP file cannot be scanned: pack it again, whole"


class Beginning(io.RawIOBase):
    """A file up to a position. zipfile looks for an archive only at a file's end."""

    def __init__(self, file: IO[bytes], size_bytes: int) -> None:
        self._file = file
        self._size_bytes = size_bytes

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        if whence == io.SEEK_END:
            return self._file.seek(max(self._size_bytes + offset, 0))
        return self._file.seek(offset, whence)

    def read(self, size: int = -1) -> bytes:
        left_bytes = max(self._size_bytes - self._file.tell(), 0)
        return self._file.read(left_bytes if size < 0 else min(size, left_bytes))


def members(file: IO[bytes], size_bytes: int) -> Iterator[tuple[Member, bool]]:
    """Yield each member, and whether clamd skips it. Raises ScanRefused if clamd cannot scan one in any form."""
    ends = list(formats.find(END_MARK, read_range(file, 0, size_bytes)))
    file.seek(0)
    is_zip = file.read(len(LOCAL_MARK)) == LOCAL_MARK
    if is_zip and not ends:
        raise ScanRefused(DAMAGED)
    unread_bytes = size_bytes  # the archives are read from the last to the first
    false_ends = 0
    for end in reversed(ends):
        if end >= unread_bytes or false_ends > MAX_FALSE_ENDS:
            continue
        found = list(_listed(file, end, is_zip=is_zip))
        if not found:
            false_ends += 1
            continue
        _refuse_unlisted(file, end, unread_bytes)
        start = min(member.info.header_offset for member, _ in found)
        if sum(member.info.compress_size for member, _ in found) > end - start:
            raise ScanRefused("a damaged ZIP file cannot be scanned: its members overlap, or are incomplete")
        # Elsewhere clamd ignores the directory and its sizes, or does not notice the archive at all.
        is_whole_file = start == 0 and end == ends[-1] and size_bytes - end <= PIECE_BYTES
        for member, is_skipped in found:
            if member.info.compress_size:
                if not is_encrypted(member):
                    _require_known(member.info.compress_type)
                yield member, is_skipped or not is_whole_file
        unread_bytes = start
    _refuse_unlisted(file, 0, unread_bytes)


def is_encrypted(member: Member) -> bool:
    """clamd's settings decide about such a member."""
    return bool(member.info.flag_bits & ENCRYPTED)


def content(member: Member) -> Iterator[bytes]:
    """Yield a member's content in pieces, up to any damage. zipfile would stop at a wrong name or checksum."""
    packed = formats.Stream(member.packed())
    if member.info.compress_type == ZIP_STORED:
        yield from packed
    elif member.info.compress_type == ZIP_DEFLATED:
        with suppress(zlib.error):
            yield from formats.inflated(packed, -zlib.MAX_WBITS)
    elif member.info.compress_type == ZIP_BZIP2:
        with suppress(OSError):
            yield from formats.unpacked(packed, bz2.BZ2Decompressor())


def _listed(file: IO[bytes], end: int, *, is_zip: bool) -> Iterator[tuple[Member, bool]]:
    """Yield the members of the archive with that end record, and whether clamd skips them even in a whole file."""
    mark, distance = ZIP64_LOCATOR
    file.seek(max(end - distance, 0))
    has_zip64_end = file.read(len(mark)) == mark
    for info in _directory(file, end):
        is_zip64 = has_zip64_end or _has_zip64_extra(info.extra)
        file.seek(info.header_offset if 0 <= info.header_offset < end else end)
        mark, method, *sizes, name_bytes, extra_bytes = LOCAL.unpack(file.read(LOCAL.size).ljust(LOCAL.size, b"\0"))
        if mark == LOCAL_MARK:
            member = Member(file, info, file.tell() + name_bytes + extra_bytes)
            yield member, is_zip64 or ZIP64_SIZE in sizes or method != info.compress_type
        elif info.compress_size and (is_zip or is_zip64):  # clamd joins the scattered pieces of one in an OLE file
            raise ScanRefused(DAMAGED)


def _directory(file: IO[bytes], end: int) -> list[ZipInfo]:
    try:
        with ZipFile(Beginning(file, end + Directory.END.size)) as archive:
            return archive.infolist()
    except BadZipFile, NotImplementedError, OverflowError, ValueError:
        return []


def _refuse_unlisted(file: IO[bytes], start: int, end: int) -> None:
    """clamd forgives more than zipfile does. So leave it what no directory lists, except a member that it skips."""
    if formats.contains(SKIPPED_HEADER, read_range(file, start, end - start)):
        raise ScanRefused(DAMAGED)


def _require_known(method: int) -> None:
    if method not in CLAMD_METHODS:
        name = METHOD_NAMES.get(method, f"method {method}")
        raise ScanRefused(f"a ZIP member that is packed with {name} cannot be scanned: pack it with deflate")


def _has_zip64_extra(extra: bytes) -> bool:
    start = 0
    while start + 4 <= len(extra):
        field, size_bytes = struct.unpack_from("<HH", extra, start)
        if field == ZIP64_EXTRA:
            return True
        start += 4 + size_bytes
    return False
