"""The guide's steps for correcting a newsletter, run while it goes out."""

from itertools import batched
from threading import Event

import psycopg
import pytest
from psycopg.types.json import Jsonb

from docpages import blocks
from factories.jobs import call, claim_one, make_tenant, status, value
from jobrunner.kinds.email.handler import email_send
from jobrunner.worker.run.context import JobContext
from runnerkit import drain, eventually, serving
from servers.cluster import ROOT

BLOCKS = [block.text for block in blocks(ROOT / "docs/built-in-jobs/email-support.md")]
FIRST = next(number for number, text in enumerate(BLOCKS) if "pause_kind" in text)
PAUSE, COUNT_RUNNING, CORRECT, RESUME = BLOCKS[FIRST : FIRST + 4]
HANDLERS = {"email_send": email_send}
OLD = "The fair is on 3 June."
NEW = "The fair is on 4 June."
READERS = [f"{number}@example.org" for number in range(96)]


@pytest.fixture
def acme(conn, tenant):
    conn.execute("update mdm.aa_tenant set name = 'Acme' where id = %s", [tenant])
    return tenant


def send(conn, tenant, readers, key=None, **more):
    mail = Jsonb({"to": readers, "subject": "News", "text": OLD, **more})
    options = Jsonb({"idempotency_key": key or f"news-may/{readers[0]}"})
    return value(conn, "select mdm.enqueue_email(%s, %s, %s)", tenant, mail, options)


def readers_of(box, text):
    pairs = zip(box.addressees, box.mails, strict=True)
    return sorted(reader for reader, mail in pairs if text in mail.get_body("plain").get_content())


def correct(conn):
    conn.execute(PAUSE)
    eventually(lambda: value(conn, COUNT_RUNNING) == 0)
    conn.execute(CORRECT)
    conn.execute(RESUME)


def test_correction_reaches_lists_that_are_half_sent(conn, connect, dsn, acme, box, monkeypatch):
    operator = connect()

    def pause_and_give_way(ctx):
        if len(box.raw) == 3:
            operator.execute(PAUSE)
        return len(box.raw) == 3

    monkeypatch.setattr(JobContext, "_offer_worker", pause_and_give_way)
    for readers in batched(READERS, 8, strict=True):
        send(conn, acme, readers)
    drain(dsn, HANDLERS)
    monkeypatch.setattr(JobContext, "_offer_worker", lambda ctx: False)
    correct(conn)
    drain(dsn, HANDLERS)
    assert readers_of(box, OLD) == READERS[:3]
    assert readers_of(box, NEW) == sorted(READERS[3:])


@pytest.mark.parametrize("recipients", [1, 4])
def test_each_reader_gets_one_version_of_a_newsletter_that_is_going_out(conn, dsn, acme, box, recipients):
    is_sending = Event()
    is_paused = Event()

    def delay_sixth_reply(address):
        if len(box.raw) == 5:
            is_sending.set()
            is_paused.wait(60)

    box.on_data = delay_sixth_reply
    for readers in batched(READERS, recipients, strict=True):
        send(conn, acme, readers)
    with serving(dsn, HANDLERS, concurrency=3):
        assert is_sending.wait(60)
        conn.execute(PAUSE)
        assert value(conn, COUNT_RUNNING) > 0
        is_paused.set()
        correct(conn)
        eventually(lambda: not value(conn, "select count(*) from mdm.aa_job where completed_at is null"))
    assert sorted(box.addressees) == sorted(READERS)
    assert len(readers_of(box, OLD)) > 5
    assert readers_of(box, NEW)


@pytest.mark.parametrize("recipients", [1, 4])
@pytest.mark.parametrize(("reply", "job_status"), [("450 4.2.0 greylisted", "pending"), ("550 5.1.1 unknown", "dlq")])
def test_correction_reaches_a_reader_who_was_refused(conn, dsn, acme, box, recipients, reply, job_status):
    readers = READERS[:recipients]
    box.on_rcpt = {readers[0]: reply}.get
    old = send(conn, acme, readers)
    drain(dsn, HANDLERS)
    assert status(conn, old) == job_status
    box.on_rcpt = lambda address: None
    correct(conn)
    drain(dsn, HANDLERS)
    assert status(conn, old) == "failed"
    assert readers_of(box, OLD) == readers[1:]
    assert readers_of(box, NEW) == readers[:1]


@pytest.mark.parametrize("is_marked", [False, True])
def test_correction_reaches_a_reader_whose_job_was_cancelled_while_it_ran(conn, dsn, acme, box, is_marked):
    old = send(conn, acme, READERS[:1])
    lease_no = claim_one(conn, "email_send")["lease_no"]
    if is_marked:
        conn.execute("select mdm.mark_email(%s, %s, %s, 'News', 'smtp', 'example.org')", [old, lease_no, READERS[0]])
    call(conn, "stop_job", job_id=old)
    correct(conn)
    drain(dsn, HANDLERS)
    assert readers_of(box, NEW) == READERS[:1]


def test_correction_ignores_a_cancelled_draft_with_the_same_keys(conn, dsn, acme, box):
    for reader in READERS[:2]:
        call(conn, "stop_job", job_id=send(conn, acme, [reader], text="Draft"))
    send(conn, acme, READERS[:1])
    drain(dsn, HANDLERS)
    send(conn, acme, READERS[1:2])
    correct(conn)
    drain(dsn, HANDLERS)
    assert box.addressees == READERS[:2]
    assert readers_of(box, NEW) == READERS[1:2]


def test_reader_of_two_mails_gets_a_correction_of_each(conn, dsn, acme, box):
    for account in ("A", "B"):
        send(conn, acme, READERS[:1], key=f"news-may/{account}", subject=account)
    correct(conn)
    drain(dsn, HANDLERS)
    assert sorted(mail["Subject"] for mail in box.mails) == ["A", "B"]
    assert readers_of(box, NEW) == 2 * READERS[:1]


def test_correction_keeps_links_spares_other_mail_and_is_safe_to_repeat(conn, dsn, acme, box):
    link = "https://example.org/unsubscribe/k3Jq8vXw"
    send(conn, acme, READERS[:1], html=f"<p>{OLD}</p>", unsubscribe_url=link)
    send(conn, acme, READERS[1:2], key="invitation")
    send(conn, make_tenant(conn), READERS[2:3])
    for _ in range(2):
        correct(conn)
        drain(dsn, HANDLERS)
    assert readers_of(box, OLD) == READERS[1:3]
    assert readers_of(box, NEW) == READERS[:1]
    corrected = box.mails[box.addressees.index(READERS[0])]
    assert NEW in corrected.get_body("html").get_content()
    assert corrected["List-Unsubscribe"] == f"<{link}>"


def test_correction_changes_nothing_if_the_recipients_are_redacted(conn, acme):
    call(conn, "set_job_kind", job_kind="email_send", settings={"redact": ["to"]})
    old = send(conn, acme, READERS[:2])
    with pytest.raises(psycopg.Error) as caught:
        conn.execute(CORRECT)
    conn.execute("rollback")
    assert caught.value.sqlstate == "MJ005"
    assert status(conn, old) == "pending"
