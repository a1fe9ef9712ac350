"""A mail's content is redacted, but is no reason to mask its key, by which support finds it."""

import base64
import random

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, fail, make_kind, value
from factories.waits import start_parent, wait

ADA = "ada@example.org"
KEY = f"news-may/{ADA}"
MAIL = {"to": [ADA], "subject": "News", "text": "Text"}
PDF = {
    "filename": "may.pdf",
    "content_type": "application/pdf",
    "content": base64.b64encode(random.Random(1).randbytes(80_000)).decode(),
}


def enqueue_email(conn, tenant, **fields):
    options = Jsonb({"idempotency_key": KEY})
    return value(conn, "select mdm.enqueue_email(%s, %s, %s)", tenant, Jsonb(MAIL | fields), options)


def keys_found(conn, text):
    return [row["idempotency_key"] for row in call(conn, "search_jobs", filter=Jsonb({"text": text}))]


@pytest.mark.parametrize(
    "fields",
    [{"headers": {"X-Campaign": "news-may"}}, {"attachments": [PDF]}, {"text": "news-may"}],
    ids=["header", "large file", "text"],
)
def test_search_finds_a_mail_by_its_key(conn, connect, tenant, fields):
    job_id = enqueue_email(conn, tenant, **fields)
    fail(conn, claim_one(conn, "email_send"), retryable=False)
    monitor = connect("mdm_monitor")
    assert keys_found(monitor, "news-may/") == [KEY]
    assert call(monitor, "show_job", job_id=job_id)[0]["idempotency_key"] == KEY
    assert value(monitor, "select idempotency_key from mdm.v_job_dlq") == KEY


def test_recipient_that_an_operator_redacts_is_masked_in_the_key(conn, tenant):
    call(conn, "set_job_kind", job_kind="email_send", settings=Jsonb({"redact": ["text", "to"]}))
    enqueue_email(conn, tenant)
    assert keys_found(conn, "news-may/") == ["news-may/[redacted]"]


def test_secret_of_a_workflow_is_masked_in_the_key_of_its_mail(conn, tenant):
    make_kind(conn, "parent", redact=["email"])
    parent = start_parent(conn, payload={"email": ADA}, tenant_id=tenant)
    wait(conn, parent, {"job_kind": "email_send", "payload": MAIL, "idempotency_key": KEY})
    assert keys_found(conn, "news-may/") == ["news-may/[redacted]"]
