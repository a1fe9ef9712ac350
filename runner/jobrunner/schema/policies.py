"""Finds row-level security that hides the platform's rows from the job system."""

from __future__ import annotations

from jobrunner.db.queries import bookkeeping
from jobrunner.db.queries.copies import losses
from jobrunner.schema.files import phase_files
from jobrunner.schema.session import Connection, run_files


def find_hidden_rows(conn: Connection) -> list[tuple[str, str]]:
    """Run the installer's check of policies, as any login can. Return each problem with the SQL that cures it."""
    with conn.transaction(force_rollback=True):
        contract = phase_files("inventory", engine_only=not bookkeeping.has_kinds(conn))
        bookkeeping.configure(conn, {"mdm.owner": losses(conn).owner, "mdm.obstacles": "[]"})
        run_files(conn, [*contract, "setup/obstacles/hidden_rows.sql", "setup/obstacles/policies.sql"])
        findings = [each["finding"] for each in bookkeeping.obstacles(conn)]
    return sorted({(each["problem"], each["remedy"]) for each in findings})
