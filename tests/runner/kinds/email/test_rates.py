"""Each message that email_send hands to the server costs a token of every rate, and of the cap."""

from time import sleep

import pytest

from devkit.demo.postbox import postbox
from factories.jobs import call, enqueue, job, make_due, make_kind, make_tenant, rows, statuses, value
from factories.limits import pass_time, share_limit
from factories.mail_jobs import states
from jobrunner.db.queries.worker import take_token
from jobrunner.kinds.email.handler import email_send
from jobrunner.worker.background import heartbeat
from jobrunner.worker.config import Mode
from jobrunner.worker.limits import rate_reader, tokens
from jobrunner.worker.limits.local_rates import Cap
from runnerkit import drain, eventually, serving

KIND = "email_send"
HANDLERS = {KIND: email_send}
HOUR = 3600
HUNDRED = [f"{number}@example.org" for number in range(100)]


def enqueue_mail(conn, tenant, to, text="Text", **options):
    return enqueue(conn, KIND, {"to": to, "subject": "Hello", "text": text}, tenant_id=tenant, **options)


def limit(conn, where, per_second, burst):
    """Set a rate, and return a tenant that it covers, and the runner's options."""
    own = {"rps": per_second, "burst": burst}
    rate = f"{round(per_second * HOUR)}/h"
    match where.split():
        case ["cap"]:
            return make_tenant(conn), {"caps": {KIND: Cap(per_second, burst)}}
        case ["tenant"]:
            return make_tenant(conn, metadata={"rate_limit": {KIND: own}}), {}
        case ["shared", "tenant"]:
            share_limit(conn, "provider", KIND)
            return make_tenant(conn, metadata={"rate_limit": {"provider": own}}), {}
        case ["shared", setting]:
            share_limit(conn, "provider", KIND, **{setting: rate, setting.replace("max_rate", "burst"): burst})
        case [setting]:
            settings = {setting: rate, setting.replace("max_rate", "burst"): burst}
            call(conn, "set_job_kind", job_kind=KIND, settings=settings)
    return make_tenant(conn), {}


def run_once_an_hour(conn, dsn):
    drain(dsn, HANDLERS, mode=Mode.ONCE)
    pass_time(conn, HOUR + 1)


SETTINGS = ["max_rate", "max_rate_per_tenant", "max_rate_per_lock_key"]


@pytest.mark.parametrize("where", ["cap", "tenant", *SETTINGS, *(f"shared {each}" for each in ["tenant", *SETTINGS])])
def test_every_rate_counts_recipients_and_a_waiting_job_frees_its_worker(conn, dsn, box, where):
    tenant, options = limit(conn, where, 1 / HOUR, burst=3)
    job_id = enqueue_mail(conn, tenant, HUNDRED, lock_key="news")
    with serving(dsn, {**HANDLERS, make_kind(conn, "other"): lambda job, ctx: None}, **options):
        eventually(lambda: value(conn, "select releases from mdm.aa_job"))
        other = enqueue(conn, "other")
        eventually(lambda: job(conn, other)["status"] == "done")
    assert box.addressees == HUNDRED[:3]
    assert states(conn, job_id) == dict.fromkeys(HUNDRED[:3], "sent")
    waiting = rows(conn, "select status, attempts from mdm.aa_job where id = %s", job_id)
    assert waiting == [{"status": "pending", "attempts": 0}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "reply", "status"),
    [("max_rate", "550 5.1.1 User unknown", "dlq"), ("tenant", "450 4.2.0 Greylisted", "pending")],
)
def test_refused_recipient_is_tried_once_while_the_others_get_their_turns(conn, dsn, box, where, reply, status):
    box.on_rcpt = lambda address: reply if address == HUNDRED[0] else None
    tenant, options = limit(conn, where, 25, burst=1)
    conn.execute("update mdm.aa_job_kind set base_delay = '1 hour' where job_kind = %s", [KIND])
    job_id = enqueue_mail(conn, tenant, HUNDRED)
    with serving(dsn, HANDLERS, **options):
        eventually(lambda: reply in (job(conn, job_id)["last_error"] or ""))
    assert box.refused == HUNDRED[:1]
    assert box.addressees == HUNDRED[1:]
    assert (job(conn, job_id)["status"], job(conn, job_id)["attempts"]) == (status, 1)


@pytest.mark.parametrize("reply", ["550 5.1.1 User unknown", "450 4.2.0 Greylisted"])
def test_retry_or_replay_after_waiting_tries_the_refused_recipient_again(conn, dsn, box, reply):
    box.on_rcpt = lambda address: reply if address == HUNDRED[0] else None
    tenant, _ = limit(conn, "max_rate", 1 / HOUR, burst=1)
    job_id = enqueue_mail(conn, tenant, HUNDRED[:3])
    for sent in range(3):
        run_once_an_hour(conn, dsn)
        assert box.refused == HUNDRED[:1]
        assert box.addressees == HUNDRED[1 : 1 + sent]
    assert reply in job(conn, job_id)["last_error"]
    box.on_rcpt = lambda address: None
    if reply.startswith("5"):
        call(conn, "replay_job", job_id=job_id)
    make_due(conn, job_id)
    run_once_an_hour(conn, dsn)
    assert box.addressees == [*HUNDRED[1:3], HUNDRED[0]]
    assert statuses(conn) == {"done": 1}


def test_edited_list_of_a_waiting_job_skips_nobody(conn, dsn, box):
    tenant, _ = limit(conn, "max_rate", 1 / HOUR, burst=1)
    enqueue_mail(conn, tenant, HUNDRED[1:3])
    run_once_an_hour(conn, dsn)
    conn.execute("update mdm.aa_job set payload = jsonb_set(payload, '{to}', to_jsonb(%s::text[]))", [HUNDRED[:3]])
    for _ in range(2):
        run_once_an_hour(conn, dsn)
    assert sorted(box.addressees) == HUNDRED[:3]
    assert statuses(conn) == {"done": 1}


@pytest.mark.parametrize("where", ["cap", "max_rate"])
def test_suppressed_recipients_cost_no_token(conn, dsn, box, where):
    tenant, options = limit(conn, where, 1 / HOUR, burst=2)
    for address in HUNDRED[0:5:2]:
        conn.execute("insert into mdm.aa_email_suppression (tenant_id, address) values (%s, %s)", [tenant, address])
    enqueue_mail(conn, tenant, HUNDRED[:5])
    drain(dsn, HANDLERS, mode=Mode.ONCE, **options)
    assert box.addressees == HUNDRED[1:5:2]
    assert statuses(conn) == {"done": 1}


def test_mail_over_the_announced_size_costs_only_the_jobs_start(conn, dsn, use):
    tenant, _ = limit(conn, "max_rate", 1 / HOUR, burst=3)
    enqueue_mail(conn, tenant, HUNDRED[:5], text="long " * 1000)
    with postbox(data_size_limit=1000) as (_, port):
        use(port)
        drain(dsn, HANDLERS, mode=Mode.ONCE)
    assert statuses(conn) == {"dlq": 1}
    assert value(conn, "select tokens from mdm.get_tokens(%s, '{}')", KIND) == 2


def test_mail_to_one_recipient_costs_one_token(conn, dsn, box):
    tenant, _ = limit(conn, "max_rate", 1 / HOUR, burst=3)
    enqueue_mail(conn, tenant, HUNDRED[:1])
    drain(dsn, HANDLERS)
    assert box.addressees == HUNDRED[:1]
    assert value(conn, "select tokens from mdm.get_tokens(%s, '{}')", KIND) == 2
    assert rows(conn, "select from mdm.aa_job_step") == []


@pytest.mark.parametrize("where", ["cap", "tenant", "max_rate"])
def test_drain_finishes_a_mail_that_it_has_begun(conn, dsn, box, where):
    tenant, options = limit(conn, where, 5, burst=1)
    enqueue_mail(conn, tenant, HUNDRED[:3])
    drain(dsn, HANDLERS, **options)
    assert box.addressees == HUNDRED[:3]
    assert statuses(conn) == {"done": 1}


@pytest.mark.parametrize("rps", [100, None])
def test_raising_or_removing_a_rate_wakes_a_half_sent_mail(conn, dsn, box, monkeypatch, rps):
    monkeypatch.setattr(heartbeat, "REFRESH_SECONDS", HOUR)
    monkeypatch.setattr(rate_reader, "CHECK_SECONDS", HOUR)
    tenant, _ = limit(conn, "tenant", 1 / HOUR, burst=1)
    job_id = enqueue_mail(conn, tenant, HUNDRED[:3])
    with serving(dsn, HANDLERS):
        eventually(lambda: job(conn, job_id)["releases"])
        assert "its tenant's rate limit" in str(call(conn, "explain_job", job_id=job_id))
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"rps": rps})
        eventually(lambda: statuses(conn) == {"done": 1})
    assert box.addressees == HUNDRED[:3]


@pytest.mark.slow
@pytest.mark.parametrize("where", ["max_rate", "max_rate_per_tenant"])
def test_further_recipients_go_before_the_tenants_later_mails(conn, dsn, box, where):
    tenant, _ = limit(conn, where, 10, burst=1)
    enqueue_mail(conn, tenant, HUNDRED[:6])
    for address in HUNDRED[6:12]:
        enqueue_mail(conn, tenant, [address])
    enqueue_mail(conn, make_tenant(conn), ["other@example.org"])
    drain(dsn, HANDLERS)
    assert [address for address in box.addressees if address in HUNDRED] == HUNDRED[:12]
    assert box.addressees.index("other@example.org") < box.addressees.index(HUNDRED[5])


@pytest.mark.slow
@pytest.mark.parametrize("stop", ["hold", "pause", "rate of 0", "tenant's rate", "kind's rate"])
def test_running_mail_begins_no_recipient_two_seconds_after_it_is_stopped(conn, dsn, connect, box, stop):
    tenant = make_tenant(conn)
    operator = connect()

    def set_stopped(is_stopped):
        settings = {"hold": {"max_running": 0}, "rate of 0": {"rps": 0}, "tenant's rate": {"rps": 0.001, "burst": 1}}
        if stop == "pause":
            call(operator, "pause_kind" if is_stopped else "resume_kind", job_kind=KIND)
        elif stop == "kind's rate":
            call(operator, "set_job_kind", job_kind=KIND, settings={"max_rate": "1/h" if is_stopped else None})
        else:
            values = settings[stop] if is_stopped else dict.fromkeys(settings[stop])
            call(operator, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings=values)

    def answer_slowly(address):
        if address == HUNDRED[2]:
            set_stopped(True)
            sleep(2)

    box.on_rcpt = answer_slowly
    job_id = enqueue_mail(conn, tenant, HUNDRED[:10])
    with serving(dsn, HANDLERS):
        eventually(lambda: value(conn, "select releases > 0 or status = 'done' from mdm.aa_job where id = %s", job_id))
        assert box.addressees == HUNDRED[: 4 if stop.endswith("'s rate") else 3]  # a new rate has a burst of one
        set_stopped(False)
        eventually(lambda: statuses(conn) == {"done": 1})
    assert box.addressees == HUNDRED[:10]


def test_mail_to_one_recipient_asks_for_no_token(conn, dsn, box, monkeypatch):
    monkeypatch.setattr(tokens, "RECHECK_SECONDS", 0)
    asked = []
    monkeypatch.setattr(tokens, "take_token", lambda *key: asked.append(key[0]) or take_token(*key))
    tenant = make_tenant(conn)
    enqueue_mail(conn, tenant, HUNDRED[:1])
    to_two = enqueue_mail(conn, tenant, HUNDRED[1:3])
    drain(dsn, HANDLERS)
    assert box.addressees == HUNDRED[:3]
    assert asked == [to_two]
