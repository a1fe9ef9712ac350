"""Recognizes the formats that clamd passes unopened, and reads those that can wrap them, a piece at a time."""

import re
import zlib
from collections.abc import Iterable, Iterator
from tarfile import BLOCKSIZE, TarError, TarInfo
from typing import IO, Final
lazy import bz2
lazy import lzma

from jobrunner.kinds.scan.packed import PIECE_BYTES, read_range
from jobrunner.kinds.scan.scanner import ScanRefused

HEAD_BYTES: Final = BLOCKSIZE
XZ_NUMBER: Final = rb"[\x80-\xff]{0,8}[\0-\x7f]"
# clamd has no reader for these. Each pattern matches the first bytes.
UNOPENED: Final = frozendict(
    {
        "Zstandard": rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18",  # or a frame to skip, as pzstd writes it
        "LZ4": rb"\x04\x22\x4d\x18|\x02\x21\x4c\x18",
        # An unknown size, or else a usual dictionary and a size below 4 GiB.
        "LZMA": rb"\x5d\0\0(?:..\xff{8}|(?:[\1\2\4\x08\x10\x20\x40\x80]\0|\0[\1\2\4])(?!\0{4}).{4}\0{5})",
        # The first block's flags, up to two sizes, and its first filter.
        "xz with a filter for ARM64 or RISC-V": (
            rb"\xfd7zXZ\0.{7}(?:[\1-\3]|(?:[\x41-\x43\x81-\x83]|[\xc1-\xc3]%b)%b)[\x0a\x0b]" % (XZ_NUMBER, XZ_NUMBER)
        ),
        "lzip": rb"LZIP\x01",
        ".Z": rb"\x1f\x9d[\x89-\x90]",
        ".deb": rb"!<arch>\ndebian-binary",
        "RPM": rb"\xed\xab\xee\xdb",
        "SquashFS": rb"hsqs.{24}\x04\0\0\0",
        "WIM": rb"MSWIM\0\0\0",
    }
)
ANY_UNOPENED: Final = b"(?s)" + b"|".join(UNOPENED.values())
COMPRESSED: Final = rb"\x1f\x8b\x08|BZh[1-9]1AY&SY|\xfd7zXZ\0"  # gzip, bzip2 and xz
XZ_MEMORY_BYTES: Final = 80 << 20  # xz -9 needs 65 MiB
# With the start of the first header, in version 4 or 5. Many programs contain the mark alone.
RAR: Final = rb"(?s)Rar!\x1a\x07(?:\0..\x73..[\x0d\x0e]\0|\x01\0.{4}[\x03-\x7f][\x01\x04])"
OLE_MARK: Final = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1"
# What a password leaves in an OLE file. Each lies within one sector, so their order does not matter.
OLE_LOCKS: Final = (
    b"(?s)" + "EncryptedPackage".encode("utf-16-le") + rb"\0\0.{30}\x22\0\x02",  # the stream of .docx, .xlsx or .pptx
    rb"(?s)\x09\x08(?:\x10\0\0\x06\x05\0.{12}|\x08\0\0\x05\x05\0.{4})(?:\x86\0\0\0)?\x2f\0",  # .xls: BOF and FilePass
    rb"(?s)\xec\xa5.[\0\x01].{7}[%b][\xbf\xc1]\0..\0\0\0" % re.escape(bytes(range(1, 256, 2))),  # .doc: fEncrypted
    rb"\x14\0\0\0\xdf\xc4\xd1\xf3",  # .ppt: the token of an encrypted file in CurrentUserAtom
)
ODF_MANIFEST: Final = "META-INF/manifest.xml"
ODF_LOCK: Final = rb":encryption-data[\s>]"
MATCH_BYTES: Final = 128  # no pattern matches more


class Stream:
    """Reads pieces of any size in the sizes that a format needs."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._buffer = b""

    def peek(self, size_bytes: int) -> bytes:
        while len(self._buffer) < size_bytes and (piece := next(self._pieces, None)) is not None:
            self._buffer += piece
        return self._buffer[:size_bytes]

    def read(self, size_bytes: int = PIECE_BYTES) -> bytes:
        """Return up to that many bytes, and none only at the end."""
        self.peek(1)
        piece = self._buffer[:size_bytes]
        self._buffer = self._buffer[size_bytes:]
        return piece

    def unread(self, piece: bytes) -> None:
        self._buffer = piece + self._buffer

    def skip_zeros(self) -> bool:
        """Pass over zero bytes, and return whether there were any."""
        has_zeros = self.peek(1) == b"\0"
        while self.peek(1) == b"\0":
            self._buffer = self._buffer.lstrip(b"\0")
        return has_zeros

    def take(self, size_bytes: int) -> Iterator[bytes]:
        while size_bytes and (piece := self.read(min(size_bytes, PIECE_BYTES))):
            size_bytes -= len(piece)
            yield piece

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.read, b"")


def find(pattern: bytes, pieces: Iterable[bytes]) -> Iterator[int]:
    """Yield the position of each match, also of one that spans pieces."""
    expression = re.compile(pattern)
    tail = b""
    position = 0
    for piece in pieces:
        window = tail + piece
        for match in expression.finditer(window):
            if match.end() > len(tail):
                yield position - len(tail) + match.start()
        position += len(piece)
        tail = window[-MATCH_BYTES:]


def contains(pattern: bytes, pieces: Iterable[bytes]) -> bool:
    return next(find(pattern, pieces), None) is not None


def refuse_unopened(head: bytes) -> None:
    if re.match(ANY_UNOPENED, head):
        name = next(name for name, pattern in UNOPENED.items() if re.match(pattern, head, re.DOTALL))
        raise ScanRefused(
            f"the upload is or contains a file in the format {name}, which clamd cannot open: "
            "unpack that file, and pack its content with ZIP or gzip"
        )


def is_locked_ole(file: IO[bytes], size_bytes: int) -> bool:
    file.seek(0)
    if file.read(len(OLE_MARK)) != OLE_MARK:
        return False
    return any(contains(lock, read_range(file, 0, size_bytes)) for lock in OLE_LOCKS)


def is_compressed(head: bytes) -> bool:
    return re.match(COMPRESSED, head) is not None


def tar_member_size(head: bytes) -> int | None:
    """Return the size of the member that follows, or None if this is not the header of a tar file."""
    try:
        return max(TarInfo.frombuf(head, "latin-1", "strict").size, 0)
    except TarError, ValueError:
        return None


def tar_members(stream: Stream) -> Iterator[Iterator[bytes]]:
    """Yield each member, and then whatever follows. Read each to its end. tarfile would load names of any length."""
    while head := stream.peek(BLOCKSIZE):
        size_bytes = tar_member_size(head) if head.strip(b"\0") else 0
        if size_bytes is None:
            yield _trailing(stream)
            return
        stream.read(BLOCKSIZE)
        yield stream.take(size_bytes)
        stream.peek(BLOCKSIZE)
        stream.read(-size_bytes % BLOCKSIZE)


def decompressed(stream: Stream) -> Iterator[bytes]:
    """Yield the content of gzip, bzip2 or xz streams, and then whatever follows them."""
    while is_compressed(head := stream.peek(HEAD_BYTES)):
        try:
            if head.startswith(b"\x1f"):
                yield from inflated(stream, 16 + zlib.MAX_WBITS)
            elif head.startswith(b"B"):
                yield from unpacked(stream, bz2.BZ2Decompressor())
                if is_compressed(stream.peek(HEAD_BYTES)):
                    raise ScanRefused("clamd reads only the first of a bzip2 file's streams: repack it with gzip")
            else:
                yield from unpacked(stream, lzma.LZMADecompressor(memlimit=XZ_MEMORY_BYTES))
        except (zlib.error, OSError, lzma.LZMAError) as error:
            raise ScanRefused(f"a compressed file cannot be unpacked: pack it again with gzip ({error})") from error
        if stream.skip_zeros() and is_compressed(stream.peek(HEAD_BYTES)):
            raise ScanRefused("clamd skips a compressed stream that follows padding: repack the file with gzip")
    yield from _trailing(stream)


def _trailing(stream: Stream) -> Iterator[bytes]:
    """Yield the rest behind a prefix, or it would count as a file of its own, which clamd has opened."""
    if stream.peek(1):
        yield b"\0"
        yield from stream


def inflated(stream: Stream, window_bits: int) -> Iterator[bytes]:
    inflater = zlib.decompressobj(window_bits)
    while not inflater.eof:
        packed = inflater.unconsumed_tail or stream.read()
        piece = inflater.decompress(packed, PIECE_BYTES)
        if not packed and not piece:
            return
        yield piece
    stream.unread(inflater.unused_data)


def unpacked(stream: Stream, decompressor: bz2.BZ2Decompressor | lzma.LZMADecompressor) -> Iterator[bytes]:
    while not decompressor.eof:
        packed = stream.read() if decompressor.needs_input else b""
        if decompressor.needs_input and not packed:
            return
        yield decompressor.decompress(packed, PIECE_BYTES)
    stream.unread(decompressor.unused_data)
