"""A newsletter that is cancelled, corrected and enqueued again with the same keys."""

from threading import Event

from psycopg.types.json import Jsonb

from factories.jobs import call, job, status, value
from jobrunner.kinds.email.handler import email_send
from jobrunner.worker.claim import fetcher, prefetch
from runnerkit import drain, eventually, serving

READERS = [f"{name}@example.org" for name in "abcde"]


def send(conn, tenant, key, readers, text):
    mail = Jsonb({"to": readers, "subject": "News", "text": text})
    return value(conn, "select mdm.enqueue_email(%s, %s, %s)", tenant, mail, Jsonb({"idempotency_key": key}))


def test_correction_reaches_the_readers_whose_mails_a_runner_had_prefetched(conn, dsn, tenant, box, monkeypatch):
    monkeypatch.setattr(prefetch.Prefetch, "claim_size", lambda self, free, held: 4 if free > 0 and not held else 0)
    monkeypatch.setattr(fetcher, "UNSTARTED_SECONDS", 3600)
    may_return = Event()

    def slow(job, ctx):
        email_send(job, ctx)
        may_return.wait(30)

    first = [send(conn, tenant, reader, [reader], "Wrong") for reader in READERS]
    with serving(dsn, {"email_send": slow}):
        eventually(lambda: box.addressees == READERS[:1])
        assert [status(conn, job_id) for job_id in first[1:]] == ["running"] * 3 + ["pending"]
        call(conn, "stop_jobs", filter={"job_kind": "email_send"}, dry_run=False)
        eventually(lambda: [job(conn, job_id)["attempts"] for job_id in first[1:]] == [0] * 4)
        may_return.set()

    for reader in READERS:
        send(conn, tenant, reader, [reader], "Right")
    drain(dsn, {"email_send": email_send})
    assert sorted(box.addressees) == READERS


def test_half_sent_mail_is_not_sent_again(conn, dsn, tenant, box):
    box.on_rcpt = lambda address: "450 later" if address == READERS[-1] else None
    first = send(conn, tenant, "news", READERS, "Wrong")
    drain(dsn, {"email_send": email_send})
    assert box.addressees == READERS[:-1]
    for action in ("stop_job", "replay_job", "stop_job"):
        call(conn, action, job_id=first)
        assert send(conn, tenant, "news", READERS, "Right") == first
