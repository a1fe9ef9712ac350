"""A clamd that answers OK for content that it has not read gives no verdicts."""

import io
import zipfile
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest

from devkit.demo.clamd import MARKER
from factories.attachments import attach, running_clamd, stub, take
from factories.jobs import value
from jobrunner.errors import RateLimited, UsageError
from jobrunner.kinds.scan.clamd import Clamd, ClamdSettings
from jobrunner.kinds.scan.handler import virus_scan
from jobrunner.kinds.scan.probes import PROBES, Probes
from jobrunner.kinds.scan.scanner import ScannerUnavailable
from runnerkit import drain, eventually
from servers.clamd_settings import AS_INSTALLED, CONFIGURATION

ALERTS = {"AlertEncrypted": "yes", "AlertExceedsMax": "yes"}
ENCRYPTED = PROBES[0][0]()
slow = pytest.mark.slow


def scan(address, content=b"harmless", **variables):
    settings = ClamdSettings.from_environ({"JOBRUNNER_CLAMD": str(address), **variables})
    return Clamd(settings).scan([content], len(content))


def assert_findings(clamd, number):
    log = clamd.with_name("log")
    eventually(lambda: log.read_text().count("FOUND") >= number)  # a finding can reach the log after its answer
    assert log.read_text().count("FOUND") == number


def marker_behind(size_bytes):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr("large", bytes(size_bytes) + MARKER)
    return file.getvalue()


@pytest.mark.parametrize(
    ("changes", "setting"),
    [
        ({}, "AlertEncrypted"),
        ({"AlertEncryptedArchive": "yes", "AlertExceedsMax": "yes", "MaxFileSize": "100M"}, "AlertEncrypted"),
        ({"AlertEncrypted": "yes"}, "AlertExceedsMax"),
        ({"AlertEncrypted": "yes", "MaxRecursion": "100"}, "AlertExceedsMax"),
        pytest.param(ALERTS, "MaxFileSize", marks=slow),
        pytest.param(ALERTS | {"MaxFileSize": "100M", "MaxScanSize": "400M"}, "MaxFileSize", marks=slow),  # clamd's own
    ],
)
def test_cool_down_names_the_setting_that_is_wrong(changes, setting):
    with running_clamd(**AS_INSTALLED | changes) as clamd, pytest.raises(RateLimited, match=f"set {setting} to"):
        scan(clamd)


def test_clamd_that_opens_no_pdf_gives_no_verdicts():
    with running_clamd(ScanPDF="no") as clamd, pytest.raises(RateLimited, match=r"an encrypted PDF: .*ScanPDF"):
        scan(clamd)


@slow
@pytest.mark.parametrize("limit", ["25M", "100M", "400M"])
def test_clamd_that_reports_what_it_has_not_read_passes(limit):
    with running_clamd(**AS_INSTALLED | CONFIGURATION | {"MaxFileSize": limit, "MaxScanSize": limit}) as clamd:
        assert scan(clamd) is None


def test_probes_can_be_turned_off_to_accept_encrypted_files():
    with running_clamd(**AS_INSTALLED) as clamd:
        assert scan(clamd, ENCRYPTED, JOBRUNNER_CLAMD_SKIP_PROBES="true") is None
        with pytest.raises(UsageError, match="JOBRUNNER_CLAMD_SKIP_PROBES is 'maybe'"):
            scan(clamd, JOBRUNNER_CLAMD_SKIP_PROBES="maybe")


def test_threads_of_a_process_send_each_probe_once():
    with running_clamd() as clamd, ThreadPoolExecutor(8) as pool:
        assert list(pool.map(scan, [clamd] * 16)) == [None] * 16
        assert_findings(clamd, 4)


def test_probe_that_has_passed_is_not_repeated_while_another_fails():
    with running_clamd(AlertExceedsMax="no") as clamd:
        for _ in range(3):
            with pytest.raises(RateLimited):
                scan(clamd)
        assert_findings(clamd, 2)


def test_probe_that_clamd_cannot_scan_starts_a_cool_down(monkeypatch):
    monkeypatch.setattr("jobrunner.kinds.scan.clamd._probes", {})  # another test's clamd may have had the stub's port
    connections = count()

    def serve(client, over):
        take(client)
        is_last = next(connections) == len(PROBES) - 1
        client.sendall(b"stream: Can't write to file ERROR\0" if is_last else b"stream: Heuristics.Encrypted FOUND\0")

    with stub(serve) as (host, port), pytest.raises(RateLimited, match=r"got no verdict: .*Can't write to file"):
        scan(f"{host}:{port}")


def test_scan_does_not_wait_for_ever_behind_a_hanging_probe():
    probes = Probes()
    started = Event()
    answered = Event()

    def hang(probe):
        started.set()
        assert answered.wait(30)
        return "Found"

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(probes.require_passed, hang, 30)
        assert started.wait(30)
        with pytest.raises(ScannerUnavailable, match="timed out"):
            probes.require_passed(hang, 0.01)
        answered.set()
        first.result()


@slow
def test_attachments_wait_without_losing_attempts_until_clamd_is_corrected(conn, dsn, tenant, tmp_path, monkeypatch):
    contents = {"encrypted": ENCRYPTED, "harmless": b"harmless", "large": marker_behind(26 << 20)}
    for name, content in contents.items():
        attach(conn, tenant, name, (tmp_path / name).write_bytes(content))
    address = tmp_path / "clamd"
    monkeypatch.setenv("JOBRUNNER_CLAMD", str(address))
    monkeypatch.setenv("JOBRUNNER_STORAGE_DIR", str(tmp_path))

    def statuses_with(settings):
        conn.execute("update mdm.aa_job_cool_down set started_at = now() - interval '2 min', ends_at = now()")
        with running_clamd(**settings) as clamd:
            address.unlink(missing_ok=True)
            address.symlink_to(clamd)
            drain(dsn, {"virus_scan": virus_scan}, concurrency=4)
        return value(conn, "select array_agg(virus_scan_status::text order by storage_key) from mdm.ddm_attachment")

    assert statuses_with(AS_INSTALLED) == ["pending"] * 3
    assert "set AlertEncrypted to yes" in value(conn, "select reason from mdm.v_job_cool_down")
    assert value(conn, "select max(attempts) from mdm.aa_job") == 0
    assert statuses_with(AS_INSTALLED | CONFIGURATION) == ["failed", "clean", "infected"]
