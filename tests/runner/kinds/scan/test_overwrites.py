"""A file that is saved again during its scan, with the same key and size, does not get the old verdict."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from devkit.demo.clamd import MARKER
from factories.attachments import Meanwhile, attach, attachment, running_clamd
from factories.jobs import claim_one, make_due, value
from handlers.context import run
from jobrunner.kinds.scan.clamd import Clamd, ClamdSettings
from jobrunner.kinds.scan.handler import scan
from jobrunner.kinds.scan.probes import PROBES
from jobrunner.kinds.scan.storage import ContentUnavailable, DirectoryStorage
from runnerkit import drain, eventually

ENCRYPTED = PROBES[0][0]()
SIZE = len(ENCRYPTED)
HARMLESS = bytes(SIZE)
MALWARE = MARKER.ljust(SIZE)
RESET = "update mdm.ddm_attachment set virus_scan_status = 'pending'"


@pytest.fixture(scope="module")
def clamd():
    with running_clamd() as path:
        yield Clamd(ClamdSettings(str(path)))


@pytest.fixture
def file(tmp_path):
    return tmp_path / "a"


def store(file, content):
    file.write_bytes(content)
    os.utime(file, (0, 0))  # a file system's clock ticks only every few milliseconds


def handler(scanner, storage):
    return lambda job, ctx: scan(job, ctx, scanner, storage)


def in_place(file, content):
    file.write_bytes(content)


def by_rename(file, content):
    store(file.with_name("new"), content)
    file.with_name("new").replace(file)


def with_the_old_mtime(file, content):
    before = file.stat().st_ctime_ns
    eventually(lambda: store(file, content) or file.stat().st_ctime_ns != before)


@pytest.mark.parametrize(
    ("save", "first", "second", "verdict"),
    [
        (in_place, HARMLESS, MALWARE, "infected"),
        (by_rename, HARMLESS, MALWARE, "infected"),
        (with_the_old_mtime, HARMLESS, MALWARE, "infected"),
        (in_place, MALWARE, HARMLESS, "clean"),
        (in_place, ENCRYPTED, HARMLESS, "clean"),
    ],
    ids=["in place", "by rename", "with the old mtime", "was infected", "was refused"],
)
def test_file_that_changes_during_its_scan_is_scanned_again(
    conn, dsn, tenant, clamd, file, save, first, second, verdict
):
    store(file, first)
    storage = DirectoryStorage(file.parent)
    attachment_id = attach(conn, tenant, "a", SIZE)

    def commit_again():
        save(file, second)
        conn.execute(RESET)

    drain(dsn, {"virus_scan": handler(Meanwhile(clamd, commit_again), storage)})
    assert attachment(conn, attachment_id)["virus_scan_status"] == "pending"
    assert "changed during its scan" in value(conn, "select last_error from mdm.aa_job")
    make_due(conn, value(conn, "select id from mdm.aa_job"))
    drain(dsn, {"virus_scan": handler(clamd, storage)})
    assert attachment(conn, attachment_id)["virus_scan_status"] == verdict


def test_file_that_is_removed_during_its_scan_gets_no_verdict(conn, tenant, clamd, file):
    store(file, HARMLESS)
    attachment_id = attach(conn, tenant, "a", SIZE)
    with pytest.raises(ContentUnavailable, match="No such file"):
        run(handler(Meanwhile(clamd, file.unlink), DirectoryStorage(file.parent)), conn, claim_one(conn, "virus_scan"))
    conn.execute("rollback")
    assert attachment(conn, attachment_id)["virus_scan_status"] == "pending"


def test_upload_just_after_the_last_check_waits_for_the_verdict_and_resets_it(conn, connect, tenant, clamd, file):
    store(file, HARMLESS)
    storage = DirectoryStorage(file.parent)
    attachment_id = attach(conn, tenant, "a", SIZE)
    application = connect()
    application_pid = value(application, "select pg_backend_pid()")
    watcher = connect()

    class OverwrittenAfterTheCheck:
        def open(self, key):
            content = storage.open(key)
            check = content.has_changed

            def has_changed():
                answer = check()
                file.write_bytes(MALWARE)
                reset = pool.submit(application.execute, RESET)
                eventually(lambda: reset.done() or value(watcher, "select pg_blocking_pids(%s)", application_pid))
                return answer

            content.has_changed = has_changed
            return content

    with ThreadPoolExecutor(1) as pool:
        run(handler(clamd, OverwrittenAfterTheCheck()), conn, claim_one(conn, "virus_scan"))
    assert attachment(conn, attachment_id)["virus_scan_status"] == "pending"
    run(handler(clamd, storage), conn, claim_one(conn, "virus_scan"))
    assert attachment(conn, attachment_id)["virus_scan_status"] == "infected"
