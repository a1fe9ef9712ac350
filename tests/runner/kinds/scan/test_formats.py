"""An archive or locked document that a real clamd has not opened is never clean, wherever it is in an upload."""

import bz2
import gzip
import io
import lzma
import random
import struct
import tarfile
import tracemalloc
import zipfile
from compression import zstd
from contextlib import suppress
from itertools import chain, repeat

import pytest

from factories.archives import HARMLESS, INFECTED, MIB, Pipe, parts_of, scan, zip64, zip64_throughout, zipped
from factories.attachments import running_clamd
from jobrunner.kinds.scan import archives, formats, probes
from jobrunner.kinds.scan.clamd import Clamd, ClamdSettings
from jobrunner.kinds.scan.scanner import ScanRefused
from servers.clamd_settings import CONFIGURATION, DEBIAN


@pytest.fixture(scope="module")
def clamd():
    with running_clamd(**DEBIAN | CONFIGURATION) as path:
        yield path


@pytest.fixture(scope="module")
def opens_rar(clamd):
    """Whether the machine has libclamunrar, which CI has not."""
    with suppress(ScanRefused):
        return scan(clamd, rar(gzip.compress(INFECTED))) == "Test.Marker"
    return False


def tarred(*members):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        for number, member in enumerate(members):
            info = tarfile.TarInfo(f"{'long ' * 30}{number}")
            info.size = len(member)
            archive.addfile(info, io.BytesIO(member))
    return file.getvalue()


def rar(member):
    return b"Rar!\x1a\7\0" + probes._rar_block(0x73, 0, bytes(6)) + probes._rar_member(member, 0)


def ole(stream):
    return formats.OLE_MARK.ljust(512, b"\0") + stream.ljust(512, b"\0")


def ole_entry(name):
    encoded = f"{name}\0".encode("utf-16-le")
    return encoded.ljust(64, b"\0") + struct.pack("<HB", len(encoded), 2)


def odf(entry):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("META-INF/manifest.xml", f"<manifest:file-entry>{entry}</manifest:file-entry>")
    return file.getvalue()


WRAPPERS = {
    "alone": bytes,
    "tar": lambda content: tarred(HARMLESS, content, HARMLESS),
    "tar.gz": lambda content: gzip.compress(tarred(content)),
    "tar.bz2": lambda content: bz2.compress(tarred(content)),
    "tar.xz": lambda content: lzma.compress(tarred(content), preset=0),
    "a second gzip stream": lambda content: gzip.compress(b"") + gzip.compress(content),
    "ZIP": zipped,
    "bzip2 in ZIP": lambda content: zipped(content, method=zipfile.ZIP_BZIP2),
    "tar in ZIP64": lambda content: zip64(tarred(content)),
}
PLACES = WRAPPERS | {
    "after a line feed": lambda content: b"\n" + content,
    "within other content": lambda content: bytes(70_000) + content + bytes(70_000),
    "after a line feed in a ZIP file": lambda content: zipped(b"\n" + content),
    "after a ZIP file": lambda content: zipped(HARMLESS) + content,
    "before a ZIP file": lambda content: content + zipped(HARMLESS),
    "after a tar file": lambda content: tarred(HARMLESS) + content,
    "after a gzip file": lambda content: gzip.compress(b"") + content,
}
RAR = rar(HARMLESS)
XLS = bytes.fromhex("0908 1000 0006 0500 bb0d cc07 0000 0000 0600 0000")
DOC = "eca5 0101 4d20 0904 0000 f0{} bf00 3400 0000 00"
PPT = "0000 f60f 2000 0000 1400 0000"
# Each with a password, and without.
OFFICE = {
    "xlsx": (ole(ole_entry("EncryptedPackage")), ole(ole_entry("Package") + "EncryptedPackage".encode("utf-16-le"))),
    "xls": (ole(XLS + b"\x2f\0\x36\0"), ole(XLS + b"\xe1\0\2\0")),
    "doc": (ole(bytes.fromhex(DOC.format("13"))), ole(bytes.fromhex(DOC.format("12")))),
    "ppt": (ole(bytes.fromhex(f"{PPT} dfc4 d1f3")), ole(bytes.fromhex(f"{PPT} 5fc0 91e3"))),
    "ods": (odf('<manifest:encryption-data manifest:checksum="a"/>'), odf("encryption-data.png")),
}
UNOPENED = {
    "Zstandard": zstd.compress(HARMLESS),
    "LZ4": bytes.fromhex("04224d18 6440a7"),
    "LZMA": lzma.compress(HARMLESS, lzma.FORMAT_ALONE, preset=0),
    "xz with a filter for ARM64 or RISC-V": bytes.fromhex("fd377a585a00 0004 e6d6b446 02 01 0a00 21010c00 a61d1295"),
    "lzip": b"LZIP\1\x0c",
    ".Z": b"\x1f\x9d\x90",
    ".deb": b"!<arch>\ndebian-binary   ",
    "RPM": bytes.fromhex("edabeedb 0300"),
    "SquashFS": b"hsqs" + bytes(24) + b"\4\0\0\0",
    "WIM": b"MSWIM\0\0\0",
}


@pytest.mark.parametrize("place", PLACES)
def test_zip_file_is_scanned_wherever_it_is(clamd, place):
    for pack in zip64, zip64_throughout, lambda member: zipped(member, file=Pipe):
        assert scan(clamd, PLACES[place](pack(INFECTED))) == "Test.Marker"
        assert scan(clamd, PLACES[place](pack(HARMLESS))) is None


@pytest.mark.parametrize("piece_bytes", [1, MIB])
def test_zip64_file_whose_offsets_count_its_prefix_is_scanned(clamd, piece_bytes, monkeypatch):
    file = io.BytesIO(b"#!/bin/sh\n" * 200)
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 0)
    with zipfile.ZipFile(file, "a", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("member", INFECTED)
    assert scan(clamd, file.getvalue(), piece_bytes) == "Test.Marker"


@pytest.mark.parametrize("prefix", [b"", b"\n"])
def test_zip64_member_with_an_impossible_offset_is_refused(clamd, prefix):
    archive = bytearray(zip64(HARMLESS))
    struct.pack_into("<L", archive, archive.rindex(b"PK\1\2") + 42, MIB)
    with pytest.raises(ScanRefused, match="damaged"):
        scan(clamd, prefix + archive)


@pytest.mark.parametrize("place", PLACES)
def test_rar_archive_is_clean_only_if_clamd_opens_it(clamd, opens_rar, place):
    if opens_rar:
        assert scan(clamd, PLACES[place](RAR)) is None
        assert scan(clamd, PLACES[place](rar(gzip.compress(INFECTED)))) == "Test.Marker"
    else:
        with pytest.raises(ScanRefused, match="cannot open a RAR archive: install libclamunrar"):
            scan(clamd, PLACES[place](RAR))


def test_malware_beside_a_rar_archive_is_still_named(clamd):
    assert scan(clamd, tarred(RAR, zip64(INFECTED))) == "Test.Marker"


def test_rar_archive_after_a_program_is_sent_again_alone():
    [part] = parts_of(b"MZ" + bytes(1000) + RAR)
    assert part[30 + len("part") :].startswith(RAR)
    assert parts_of(RAR) == []
    assert parts_of(zipped(RAR, method=zipfile.ZIP_STORED)) == []


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_format_that_clamd_lacks_is_refused_by_name(clamd, wrapper):
    for name in formats.UNOPENED:
        with pytest.raises(ScanRefused, match=r"is or contains .* unpack that file") as refusal:
            scan(clamd, WRAPPERS[wrapper](UNOPENED[name]))
        assert name in str(refusal.value)


def test_lzma_file_that_states_its_size_is_refused(clamd):
    packed = UNOPENED["LZMA"]
    with pytest.raises(ScanRefused, match="LZMA"):
        scan(clamd, packed[:5] + struct.pack("<Q", len(HARMLESS)) + packed[13:])
    assert scan(clamd, struct.pack("<4L", 93, 0, 7, 0) + HARMLESS) is None


def test_xz_file_with_a_filter_that_clamd_has_is_scanned(clamd):
    filters = [{"id": lzma.FILTER_X86}, {"id": lzma.FILTER_LZMA2, "preset": 0}]
    assert scan(clamd, lzma.compress(INFECTED, filters=filters)) == "Test.Marker"


@pytest.mark.parametrize("wrapper", ["alone", "tar.gz", "ZIP"])
@pytest.mark.parametrize("suffix", OFFICE)
def test_office_file_is_refused_only_with_a_password(clamd, suffix, wrapper):
    locked, plain = map(WRAPPERS[wrapper], OFFICE[suffix])
    assert scan(clamd, plain) is None
    with pytest.raises(ScanRefused, match="save the Office file without a password or workbook protection"):
        scan(clamd, locked)


def test_operator_who_accepts_encrypted_archives_accepts_locked_documents():
    with running_clamd(AlertEncrypted="no") as lenient:
        assert scan(lenient, OFFICE["xlsx"][0]) is None


def test_gzip_stream_after_padding_is_refused_but_padding_alone_is_not(clamd):
    padded = gzip.compress(HARMLESS) + bytes(100_000)
    assert scan(clamd, padded) is None
    with pytest.raises(ScanRefused, match="follows padding"):
        scan(clamd, padded + gzip.compress(HARMLESS))


def test_bzip2_streams_that_clamd_skips_are_refused(clamd):
    with pytest.raises(ScanRefused, match="only the first of a bzip2 file's streams"):
        scan(clamd, bz2.compress(HARMLESS) * 2)


def test_damaged_compression_cannot_hide_an_archive(clamd):
    with pytest.raises(ScanRefused, match="cannot be unpacked"):
        scan(clamd, b"\x1f\x8b\x08\xff" + zip64(INFECTED))


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_program_that_only_knows_the_marks_stays_clean(clamd, wrapper):
    marks = [b"PK\3\4", b"PK\1\2", b"PK\5\6", b"PK\6\7", b"Rar!\x1a\7\0", b"Rar!\x1a\7\1\0", formats.OLE_MARK]
    program = bytes(30).join([HARMLESS, *marks, *UNOPENED.values(), ole_entry("EncryptedPackage")])
    assert scan(clamd, WRAPPERS[wrapper](program)) is None


def test_pattern_is_found_once_in_pieces_of_any_size():
    content = bytes(200) + RAR + RAR
    for size in range(1, 300):
        pieces = (content[start : start + size] for start in range(0, len(content), size))
        assert list(formats.find(formats.RAR, pieces)) == [200, 200 + len(RAR)]


def test_damage_anywhere_gives_parts_or_a_refusal():
    rng = random.Random(1)
    originals = [place(zip64_throughout(HARMLESS)).rstrip(b"\0")[-3000:] for place in PLACES.values()]
    outcomes = set()
    for _ in range(1500):
        content = bytearray(rng.choice(originals) + bytes(4))
        for _ in range(rng.randint(1, 3)):
            content[rng.randrange(len(content))] = rng.choice([0, 255, rng.randrange(256)])
        try:
            outcomes.add(bool(parts_of(content)))
        except ScanRefused:
            outcomes.add("refused")
    assert outcomes == {True, False, "refused"}


def test_endless_unpacking_is_refused(monkeypatch):
    monkeypatch.setattr(archives, "KEPT_BYTES", 100_000)
    with pytest.raises(ScanRefused, match="too many bytes"):
        parts_of(gzip.compress(bytes(2 * MIB)), max_bytes=10_000)
    nested = HARMLESS
    for _ in range(archives.MAX_DEPTH):
        nested = gzip.compress(nested)
    with pytest.raises(ScanRefused, match="nested too deeply"):
        parts_of(nested)


@pytest.mark.parametrize("empty", [gzip.compress(b""), tarfile.TarInfo("empty").tobuf()], ids=["gzip", "tar"])
def test_empty_streams_and_members_count_towards_the_limit(empty, monkeypatch):
    monkeypatch.setattr(archives, "KEPT_BYTES", 100_000)
    assert parts_of(zipped(empty * 100), max_bytes=10_000) == []
    with pytest.raises(ScanRefused, match="too many bytes"):
        parts_of(zipped(empty * 300), max_bytes=10_000)


def peak_bytes(clamd, pieces, size_bytes):
    tracemalloc.start()
    try:
        assert Clamd(ClamdSettings(str(clamd), skip_probes=True)).scan(pieces, size_bytes) is None
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_ordinary_upload_is_not_kept(clamd):
    assert peak_bytes(clamd, repeat(b"\1" * (MIB // 16), 8 * 16), 8 * MIB) < MIB


def test_content_of_a_tar_file_is_not_kept(clamd):
    upload = gzip.compress(tarred(b"\1" * 8 * MIB), 1)
    assert peak_bytes(clamd, [upload], len(upload)) < MIB


def test_archive_beyond_the_limit_of_memory_goes_to_the_disk(clamd, monkeypatch):
    monkeypatch.setattr(archives, "MEMORY_BYTES", MIB)
    pieces = chain(repeat(b"\1" * (MIB // 16), 8 * 16), [zip64(HARMLESS)])
    assert peak_bytes(clamd, pieces, 9 * MIB) < 2 * MIB
