"""ZIP members that a real clamd would skip are scanned after all, or the scan is refused."""

import io
import random
import struct
import tracemalloc
import zipfile
from unittest.mock import patch

import pytest

from factories.archives import HARMLESS, INFECTED, MIB, Pipe, parts_of, scan, zip64, zip64_throughout, zipped
from factories.attachments import attach, attachment, running_clamd
from factories.jobs import claim_one
from handlers.context import run
from jobrunner.errors import PermanentError
from jobrunner.kinds.scan.handler import virus_scan
from jobrunner.kinds.scan.scanner import ScanRefused
from servers.clamd_settings import CONFIGURATION, DEBIAN

slow = pytest.mark.slow


@pytest.fixture(scope="module")
def clamd():
    with running_clamd(**DEBIAN | CONFIGURATION) as path:
        yield path


def zip64_end_only(member):
    """The ordinary end record leaves the directory's place to the ZIP64 one."""
    with patch("zipfile.ZIP_FILECOUNT_LIMIT", 0):
        return zipped(member, file=Pipe)[:-10] + b"\xff" * 8 + bytes(2)


def zip64_directory_only(member):
    archive = zipped(member, file=Pipe)
    start = archive.rindex(b"PK\1\2")
    entry = bytearray(archive[start:-22])
    packed_bytes, size_bytes = struct.unpack_from("<LL", entry, 20)
    struct.pack_into("<LLHH", entry, 20, 0xFFFFFFFF, 0xFFFFFFFF, 1, 20)
    entry += struct.pack("<HHQQ", 1, 16, size_bytes, packed_bytes)
    return archive[:start] + entry + struct.pack("<4s4xHHLL2x", b"PK\5\6", 1, 1, len(entry), start)


def with_wrong_checksum(archive):
    changed = bytearray(archive)
    changed[changed.rindex(b"PK\1\2") + 16] ^= 1
    return bytes(changed)


FORMS = {
    "ordinary": zipped,
    "ZIP64": zip64,
    "streamed": lambda member: zip64(member, file=Pipe),
    "throughout": zip64_throughout,
    "only the end": zip64_end_only,
    "only the directory": zip64_directory_only,
    "streamed, and meant to be split": lambda member: b"PK\7\x08" + zipped(member, file=Pipe),
    "bzip2": lambda member: zip64(member, method=zipfile.ZIP_BZIP2),
    "among others": lambda member: zip64(b"", HARMLESS, member, HARMLESS),
    "inside a deflated member": lambda member: zipped(zip64(member)),
    "inside a stored member": lambda member: zipped(zip64(member), method=zipfile.ZIP_STORED),
    "around an ordinary archive": lambda member: zip64(zipped(member)),
    "inside ZIP64": lambda member: zip64(zip64(zip64(member))),
    "inside a member with a wrong checksum": lambda member: with_wrong_checksum(zipped(zip64(member))),
}


@pytest.mark.parametrize("form", FORMS)
def test_marker_is_found_and_harmless_archive_stays_clean(clamd, form):
    assert scan(clamd, FORMS[form](INFECTED)) == "Test.Marker"
    assert scan(clamd, FORMS[form](HARMLESS)) is None


def test_archive_is_recognized_in_pieces_of_any_size(clamd):
    assert scan(clamd, zip64(INFECTED), piece_bytes=1) == "Test.Marker"


@pytest.mark.parametrize(("method", "name"), [(zipfile.ZIP_LZMA, "LZMA"), (zipfile.ZIP_ZSTANDARD, "Zstandard")])
@pytest.mark.parametrize("wrap", [bytes, zipped])
def test_method_that_clamd_lacks_is_refused(clamd, method, name, wrap):
    with pytest.raises(ScanRefused, match=f"packed with {name} cannot be scanned"):
        scan(clamd, wrap(zipped(HARMLESS, method=method)))


def test_encrypted_zip64_member_is_refused(clamd):
    archive = bytearray(zip64(HARMLESS))
    archive[6] |= 1
    archive[archive.rindex(b"PK\1\2") + 8] |= 1
    with pytest.raises(ScanRefused, match="encrypted"):
        scan(clamd, bytes(archive))


def test_archive_that_is_cut_off_is_refused(clamd):
    with pytest.raises(ScanRefused, match="incomplete ZIP file"):
        scan(clamd, zipped(INFECTED)[:-30])


@pytest.mark.parametrize("wrap", [bytes, zipped])
@pytest.mark.parametrize("start", [b"PK", b"PK001;Saw;", b"PK\7\x08"])
def test_file_that_only_begins_like_an_archive_stays_clean(clamd, start, wrap):
    assert scan(clamd, wrap(start + HARMLESS)) is None


def test_overlapping_names_do_not_multiply_what_is_scanned():
    archive = bytearray(zip64(*[b"x"] * 1000))
    for info in zipfile.ZipFile(io.BytesIO(archive)).infolist():
        struct.pack_into("<H", archive, info.header_offset + 26, 0xFFFF)
    assert 0 < sum(map(len, parts_of(archive))) < len(archive)


def test_archive_that_zipfile_rejects_is_refused_only_if_clamd_cannot_read_it(clamd):
    padding = bytes(100_000)
    assert scan(clamd, zipped(HARMLESS) + padding) is None
    assert scan(clamd, zipped(INFECTED) + padding) == "Test.Marker"
    assert scan(clamd, zip64(INFECTED) + padding) == "Test.Marker"
    assert scan(clamd, zipped(HARMLESS).replace(b"PK\1\2", b"lost")) is None
    with pytest.raises(ScanRefused, match="damaged"):
        scan(clamd, zip64(INFECTED).replace(b"PK\1\2", b"lost"))


def test_version_45_alone_needs_no_second_scan(clamd):
    archive = bytearray(zipped(INFECTED, file=Pipe))
    archive[4] = archive[archive.rindex(b"PK\1\2") + 6] = 45
    assert parts_of(archive) == []
    assert scan(clamd, bytes(archive)) == "Test.Marker"


def test_members_that_exceed_the_limit_together_are_scanned_in_parts(clamd):
    noise = random.Random(1).randbytes(60_000)
    assert scan(clamd, zip64(zip64(noise, HARMLESS)), max_bytes=100_000) is None
    archive = zip64(zip64(noise, INFECTED))
    assert scan(clamd, archive, max_bytes=100_000) == "Test.Marker"
    assert [zipfile.ZipFile(io.BytesIO(part)).testzip() for part in parts_of(archive, 100_000)] == [None, None]


def test_damage_anywhere_gives_parts_or_a_refusal():
    rng = random.Random(1)
    originals = [form(HARMLESS) for form in FORMS.values()]
    outcomes = set()
    for _ in range(3000):
        archive = bytearray(rng.choice(originals))
        for _ in range(rng.randint(1, 3)):
            archive[rng.randrange(4, len(archive))] = rng.choice([0, 255, rng.randrange(256)])
        try:
            outcomes.add(bool(parts_of(archive)))
        except ScanRefused:
            outcomes.add("refused")
    assert outcomes == {True, False, "refused"}


@slow
def test_harmless_archive_of_the_largest_size_stays_clean(clamd):
    archive = zip64(random.Random(1).randbytes(24 * MIB))
    assert scan(clamd, archive, max_bytes=len(archive)) is None


@slow
@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2])
def test_member_that_unpacks_beyond_the_limit_is_refused_without_taking_memory(clamd, method):
    archive = zip64(bytes(110 * MIB), method=method)
    tracemalloc.start()
    try:
        with pytest.raises(ScanRefused, match="too large for clamd"):
            scan(clamd, archive)
        assert tracemalloc.get_traced_memory()[1] < 5 * MIB
    finally:
        tracemalloc.stop()


@slow
@pytest.mark.parametrize(
    ("inner", "reason"),
    [(lambda: bytes(101 * MIB), "too many bytes"), (lambda: b"PK\1\2" * 70_000, "too many members")],
)
def test_inner_archives_have_limits(inner, reason):
    with pytest.raises(ScanRefused, match=reason):
        parts_of(zipped(b"PK\3\4" + inner()))


def test_attachments_get_these_verdicts(conn, tenant, clamd, tmp_path, monkeypatch):
    monkeypatch.setenv("JOBRUNNER_CLAMD", str(clamd))
    monkeypatch.setenv("JOBRUNNER_CLAMD_SKIP_PROBES", "true")
    monkeypatch.setenv("JOBRUNNER_STORAGE_DIR", str(tmp_path))
    infected = attach(conn, tenant, "a", (tmp_path / "a").write_bytes(zip64(INFECTED)))
    run(virus_scan, conn, claim_one(conn, "virus_scan"))
    assert attachment(conn, infected)["virus_scan_status"] == "infected"
    failed = attach(conn, tenant, "b", (tmp_path / "b").write_bytes(zipped(HARMLESS, method=zipfile.ZIP_LZMA)))
    with pytest.raises(PermanentError, match="LZMA"):
        run(virus_scan, conn, claim_one(conn, "virus_scan"))
    assert attachment(conn, failed)["virus_scan_status"] == "failed"
