"""The argument of the trigger that a platform puts on its own table of attachments."""

import pytest

from factories.attachments import attach
from factories.jobs import refused, value

TRIGGER = """
    drop trigger ddm_attachment_forget_virus_scan on mdm.ddm_attachment;
    create or replace trigger ddm_attachment_virus_scan
      after insert or update of virus_scan_status, storage_key, size_bytes on mdm.ddm_attachment
      for each row execute function mdm.enqueue_virus_scan({})"""


@pytest.mark.parametrize(
    ("argument", "change", "verdict", "new_jobs"),
    [
        ("'rescan'", "storage_key = 'b.txt'", ("pending", None), 1),
        ("'rescan'", "size_bytes = 4", ("pending", None), 1),
        ("'rescan'", "storage_key = 'b.txt', virus_scan_status = 'pending'", ("pending", None), 1),
        ("'rescan'", "storage_key = 'b.txt', virus_scan_status = 'clean'", ("pending", None), 1),
        ("'rescan'", "storage_key = storage_key", ("infected", "Eicar"), 0),
        ("", "storage_key = 'b.txt'", ("infected", "Eicar"), 0),
    ],
)
def test_argument_decides_whether_replaced_content_loses_its_verdict(conn, tenant, argument, change, verdict, new_jobs):
    attach(conn, tenant, "a.txt", 3)
    conn.execute("update mdm.ddm_attachment set virus_scan_status = 'infected', virus_scan_result = 'Eicar'")
    with conn.transaction(force_rollback=True):
        conn.execute(TRIGGER.format(argument))
        conn.execute(f"update mdm.ddm_attachment set {change}")
        assert (
            conn.execute("select virus_scan_status::text, virus_scan_result from mdm.ddm_attachment").fetchone()
            == verdict
        )
        assert value(conn, "select count(*) from mdm.aa_job") == 1 + new_jobs


def test_misspelt_argument_is_refused(conn, tenant):
    with conn.transaction(force_rollback=True):
        conn.execute(TRIGGER.format("'re-scan'"))
        with refused("MJ007"):
            attach(conn, tenant, "a.txt", 3)
