"""Copies ZIP members into a new archive with 32-bit headers, without unpacking them."""

import struct
from collections.abc import Iterator
from itertools import chain
from typing import IO, Final, NamedTuple
from zipfile import ZipInfo

LOCAL_MARK: Final = b"PK\3\4"
CENTRAL_MARK: Final = b"PK\1\2"
END_MARK: Final = b"PK\5\6"
ZIP64_SIZE: Final = 0xFFFFFFFF  # the real size is in the extra field
HAS_DESCRIPTOR: Final = 0x8  # the sizes follow the data
HAS_UTF8_NAME: Final = 0x800
PIECE_BYTES: Final = 64 << 10


class Member(NamedTuple):
    """A packed file. It can be read only until the search leaves its archive."""

    file: IO[bytes]
    info: ZipInfo
    start: int

    @classmethod
    def stored(cls, file: IO[bytes], start: int, size_bytes: int) -> Member:
        """Make a member of a part of any file."""
        info = ZipInfo("part")
        info.compress_size = size_bytes
        info.file_size = size_bytes
        info.CRC = 0  # clamd does not check it
        return cls(file, info, start)

    @property
    def name(self) -> bytes:
        """Its name in the directory. Those in local headers can overlap, and add up to far more than the file."""
        return self.info.orig_filename.encode("utf-8" if self.info.flag_bits & HAS_UTF8_NAME else "cp437")

    def packed(self) -> Iterator[bytes]:
        return read_range(self.file, self.start, self.info.compress_size)


class Directory:
    """Writes a ZIP file from packed members, which zipfile cannot do."""

    SHARED: Final = struct.Struct("<HHH4xLLLH2x")  # the part that a member's two headers have in common
    PLACE: Final = struct.Struct("<10xL")
    END: Final = struct.Struct("<4s4xHHLL2x")
    VERSION: Final = 20

    def __init__(self) -> None:
        self.entries: list[bytes] = []
        self.size_bytes = self.END.size

    @classmethod
    def size_of(cls, member: Member) -> int:
        headers = len(LOCAL_MARK) + len(CENTRAL_MARK) + 2 + cls.PLACE.size + 2 * (cls.SHARED.size + len(member.name))
        return headers + member.info.compress_size

    def add(self, member: Member, body: IO[bytes]) -> None:
        info = member.info
        sizes = info.compress_size, min(info.file_size, ZIP64_SIZE - 1)
        flags = info.flag_bits & ~HAS_DESCRIPTOR
        shared = self.SHARED.pack(self.VERSION, flags, info.compress_type, info.CRC, *sizes, len(member.name))
        self.entries.append(CENTRAL_MARK + bytes(2) + shared + self.PLACE.pack(body.tell()) + member.name)
        self.size_bytes += self.size_of(member)
        for piece in chain([LOCAL_MARK + shared + member.name], member.packed()):
            body.write(piece)

    def archive(self, body: IO[bytes]) -> Iterator[bytes]:
        entries = b"".join(self.entries)
        count = min(len(self.entries), 0xFFFF)
        end = self.END.pack(END_MARK, count, count, len(entries), body.tell())
        return chain(read_range(body, 0, body.tell()), [entries + end])


def read_range(file: IO[bytes], start: int, size_bytes: int) -> Iterator[bytes]:
    for position in range(start, start + size_bytes, PIECE_BYTES):
        file.seek(position)
        yield file.read(min(PIECE_BYTES, start + size_bytes - position))
