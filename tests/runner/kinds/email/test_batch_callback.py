"""A mail as the callback of a batch."""

from psycopg.types.json import Jsonb

from factories.jobs import job, make_kind, rows
from jobrunner import PermanentError
from jobrunner.kinds.email.handler import email_send
from runnerkit import drain


def enqueue_batch(conn, tenant):
    make_kind(conn, "part")
    member = {"job_kind": "part", "tenant_id": str(tenant)}
    mail = {"to": ["a@example.org"], "subject": "All imported", "text": "Text"}
    callback = member | {"job_kind": "email_send", "payload": mail}
    return conn.execute("select mdm.enqueue_batch(%s, %s)", [Jsonb([member]), Jsonb(callback)]).fetchone()[0]


def succeed(job, ctx):
    pass


def die(job, ctx):
    raise PermanentError("no luck")


def test_mail_is_sent_after_its_batch(conn, dsn, tenant, box):
    mail_id = enqueue_batch(conn, tenant)
    drain(dsn, {"part": succeed, "email_send": email_send})
    assert job(conn, mail_id)["status"] == "done"
    assert box.addressees == ["a@example.org"]


def test_mail_after_a_dead_member_is_sent_only_after_the_replays(conn, dsn, tenant, box):
    mail_id = enqueue_batch(conn, tenant)
    drain(dsn, {"part": die, "email_send": email_send})
    assert box.addressees == []
    assert "did not succeed (1 dead). Replay them, and then this job" in job(conn, mail_id)["last_error"]

    [member] = rows(conn, "select id from mdm.aa_job where job_kind = 'part'")
    for job_id in (member["id"], mail_id):
        conn.execute("select mdm.replay_job(%s)", [job_id])
    drain(dsn, {"part": succeed, "email_send": email_send})
    assert box.addressees == ["a@example.org"]
