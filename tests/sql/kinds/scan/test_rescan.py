"""Replaced content loses its verdict, with only the trigger that a platform has on its own table of attachments."""

import pytest

from factories.attachments import attach
from factories.jobs import value

EVERY_COLUMN = "virus_scan_status, storage_key, size_bytes"
TRIGGER = """
    drop trigger ddm_attachment_forget_virus_scan on mdm.ddm_attachment;
    create or replace trigger ddm_attachment_virus_scan
      after insert or update of {columns} on mdm.ddm_attachment
      for each row execute function mdm.enqueue_virus_scan({argument})"""


def after(conn, tenant, change, *, status="infected", argument="", columns=EVERY_COLUMN):
    """Return an attachment's status and result after a change, and the number of new jobs."""
    attach(conn, tenant, "a.txt", 3)
    conn.execute("update mdm.ddm_attachment set virus_scan_status = %s, virus_scan_result = 'earlier'", [status])
    with conn.transaction(force_rollback=True):
        conn.execute(TRIGGER.format(columns=columns, argument=argument))
        conn.execute(f"update mdm.ddm_attachment set {change}")
        verdict = conn.execute("select virus_scan_status::text, virus_scan_result from mdm.ddm_attachment").fetchone()
        return *verdict, value(conn, "select count(*) from mdm.aa_job") - 1


@pytest.mark.parametrize("status", ["clean", "pending"])
@pytest.mark.parametrize(
    "change",
    [
        "storage_key = 'b.txt'",
        "size_bytes = 4",
        "storage_key = 'b.txt', virus_scan_status = 'pending'",
        "storage_key = 'b.txt', virus_scan_status = 'pending', virus_scan_result = null",
        "storage_key = 'b.txt', virus_scan_status = 'clean'",
    ],
)
def test_replaced_content_loses_its_verdict_and_gets_one_job(conn, tenant, status, change):
    assert after(conn, tenant, change, status=status) == ("pending", None, 1)


def test_trigger_with_the_argument_of_an_earlier_guide_does_the_same(conn, tenant):
    assert after(conn, tenant, "storage_key = 'b.txt'", argument="'rescan'") == ("pending", None, 1)


def test_same_content_keeps_its_verdict(conn, tenant):
    assert after(conn, tenant, "storage_key = storage_key") == ("infected", "earlier", 0)


def test_moved_file_keeps_its_verdict_if_the_trigger_leaves_out_the_key(conn, tenant):
    moved = after(conn, tenant, "storage_key = 'b.txt'", columns="virus_scan_status, size_bytes")
    assert moved == ("infected", "earlier", 0)


def test_stand_in_returns_pending_from_the_update_that_replaces_content(conn, tenant):
    attach(conn, tenant, "a.txt", 3, status="clean")
    assert value(conn, "update mdm.ddm_attachment set storage_key = 'b.txt' returning virus_scan_status") == "pending"
