"""A built-in job that refuses its input logs the cause and the remedy, and no traceback."""

import pytest

from factories.attachments import attach
from factories.jobs import enqueue, make_kind, make_tenant
from jobrunner import PermanentError
from jobrunner.kinds import HANDLERS
from runnerkit import drain, said


@pytest.mark.parametrize(
    ("kind", "payload", "cause"),
    [
        ("reindex", {"entity_type": "ctiy"}, "entity type ctiy does not exist. Register it"),
        ("bulk_import", {"import_id": "x"}, "Pass {"),
        ("index_sync", {}, "Pass {"),
        ("gin_backfill", {}, "Pass {"),
        ("virus_scan", {}, "names no attachment. Pass {"),
        ("virus_scan", None, "leads out of the storage"),
        ("email_send", {"to": ["a@example..org"], "subject": "Hi", "text": "Hi"}, "not an email address"),
    ],
)
def test_refused_input_is_logged_without_a_traceback(conn, dsn, caplog, monkeypatch, tmp_path, kind, payload, cause):
    monkeypatch.setenv("JOBRUNNER_CLAMD", str(tmp_path / "clamd"))
    monkeypatch.setenv("JOBRUNNER_STORAGE_DIR", str(tmp_path))
    monkeypatch.setenv("JOBRUNNER_DDL_DSN", dsn)
    monkeypatch.setenv("JOBRUNNER_SMTP_HOST", "127.0.0.1")
    monkeypatch.setenv("JOBRUNNER_SMTP_FROM", "shop@example.org")
    tenant = make_tenant(conn)
    if payload is None:
        attach(conn, tenant, "../outside", 1)
    else:
        enqueue(conn, kind, payload, tenant_id=tenant)
    drain(dsn, {kind: HANDLERS[kind]})
    [dead] = said(caplog, "job_dead")
    assert cause in dead["error"]
    assert dead["traceback"] is None


def test_handler_of_an_application_keeps_the_traceback_of_its_cause(conn, dsn, caplog):
    def handler(job, ctx):
        try:
            return job.payload["order_id"]
        except KeyError as error:
            raise PermanentError("no order") from error

    enqueue(conn, make_kind(conn, "ship"))
    drain(dsn, {"ship": handler})
    [dead] = said(caplog, "job_dead")
    assert "KeyError" in dead["traceback"]
