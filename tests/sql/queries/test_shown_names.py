"""Names and keys are masked for operators, who can still act on them. Everybody else gets them as they are."""

import json
import secrets

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, cool_down_key, enqueue, fail, make_kind, refused, rows, value
from factories.waits import CHILD, continue_job, resume, send, start_parent, wait

ADA, BOB = "o'ada@example.org", "bob@example.org"


@pytest.fixture
def parent(conn):
    make_kind(conn, "parent", redact=["email"])
    return start_parent(conn, payload={"email": [ADA, BOB]}, idempotency_key=f"greet {ADA}", lock_key=f"user {ADA}")


def names(conn, job, sort):
    return [row["name"] for row in call(conn, "job_workflow", job_id=job["id"]) if row["type"] == sort]


def signal_job(conn, job, content=None, **options):
    return value(conn, "select mdm.signal_job(%s, %s, %s)", job["id"], Jsonb(content), Jsonb(options))


def found(conn, **terms):
    return [row["job_id"] for row in call(conn, "search_jobs", filter=Jsonb(terms))]


def test_operator_sends_a_masked_signal_and_the_worker_gets_its_real_key(conn, connect, parent):
    wait(conn, parent, {"signal": f"confirmed {ADA}"}, name=f"ask {ADA}")
    reason, *_ = call(conn, "explain_job", job_id=parent["id"])
    assert reason["detail"] == (
        "wait 'ask [redacted]' needs the signal 'confirmed [redacted]' "
        f"(jobrunner signal --awaited-by {parent['id']} --value JSON '#1.1')"
    )
    assert value(conn, "select mdm.get_job_wait(%s)", parent["id"])["name"] == f"ask {ADA}"
    with refused("MJ005", match="masked"):
        send(conn, "confirmed [redacted]")
    assert signal_job(conn, parent, dry_run=True)["sent"] is False
    sent = signal_job(connect("mdm_admin"), parent, "yes")
    assert sent == {"key": "confirmed [redacted] #1.1", "sent": True, "waiting": [parent["id"]]}
    _, [outcome] = resume(conn, f"ask {ADA}")
    assert (outcome["signal"], outcome["result"]) == (f"confirmed {ADA}", "yes")
    audited = "select detail ->> 'signal' from mdm.v_job_audit where object_type = 'signal'"
    assert value(conn, audited) == "confirmed [redacted]"


def test_producer_cannot_send_a_signal_without_its_key(conn, connect, parent):
    wait(conn, parent, {"signal": f"confirmed {ADA}"})
    with refused("42501"):
        signal_job(connect("mdm_producer"), parent)


def test_signals_that_look_alike_are_told_apart(conn, parent):
    wait(conn, parent, *({"signal": key} for key in (f"vote {ADA}", f"vote {BOB}", "veto")))
    assert names(conn, parent, "signal") == ["vote [redacted] #1.1", "vote [redacted] #1.2", "veto"]
    with refused("MJ005", match="several signals"):
        signal_job(conn, parent)
    for key, content in (("vote [redacted] #1.2", "bob"), ("veto", "no"), ("#1.1", "ada")):
        signal_job(conn, parent, content, key=key)
    _, outcomes = resume(conn)
    assert [each["result"] for each in outcomes] == ["ada", "bob", "no"]


def test_old_label_does_not_answer_the_next_wait(conn, parent):
    wait(conn, parent, {"signal": f"vote {ADA}"})
    signal_job(conn, parent, key="#1.1")
    again, _ = resume(conn)
    wait(conn, again, {"signal": f"vote {BOB}"}, name="second")
    with refused("MJ004", match="not waiting for this signal"):
        signal_job(conn, parent, key="#1.1")


def test_masked_signal_of_a_tenant_can_be_corrected(conn, tenant):
    make_kind(conn, "parent", redact=["email"])
    parent = start_parent(conn, payload={"email": ADA}, tenant_id=tenant)
    wait(conn, parent, {"signal": f"vote {ADA}", "own": True})
    signal_job(conn, parent, "wrong")
    again, _ = resume(conn)
    fail(conn, again, retryable=False)
    [shown] = names(conn, parent, "signal")
    [holder] = call(conn, "explain_correction", job_id=parent["id"], key=shown)
    assert (holder["is_reached"], holder["value"]) == (True, "wrong")
    signal_job(conn, parent, "right", key=shown, replace=True)
    assert ADA not in str(call(conn, "job_timeline", job_id=parent["id"]))
    call(conn, "replay_job", job_id=parent["id"])
    assert resume(conn)[1][0]["result"] == "right"


def test_keys_of_children_are_masked_and_cannot_be_spelled_out(conn, parent):
    wait(conn, parent, {**CHILD, "idempotency_key": f"mail {ADA}"}, name=f"send {ADA}")
    child = claim_one(conn)
    assert child["idempotency_key"] == f"mail {ADA}"
    assert call(conn, "show_job", job_id=child["id"])[0]["idempotency_key"] == "mail [redacted]"
    assert (
        call(conn, "search_jobs", filter=Jsonb({"job_ids": [child["id"]]}))[0]["idempotency_key"] == "mail [redacted]"
    )
    assert found(conn, text="mail") == [child["id"]]
    assert found(conn, text="mail o") == []
    assert found(conn, text=f"mail {ADA}") == [child["id"]]
    [name] = names(conn, parent, "wait")
    assert name == value(conn, "select name from mdm.v_job_wait") == "send [redacted] #1"
    assert found(conn, parent=parent["id"], wait=name) == [child["id"]]
    assert value(conn, "select mdm.show_key(%s, %s)", child["id"], f"guess {ADA}") is None
    fail(conn, child, retryable=False)
    assert value(conn, "select idempotency_key from mdm.v_job_dlq") == "mail [redacted]"
    assert ADA.partition("'")[2] not in str(rows(conn, "select detail from mdm.v_job_audit"))


def test_key_stays_masked_when_the_workflow_continues_without_the_value(conn, parent):
    successor = continue_job(conn, parent, payload={})
    assert call(conn, "show_job", job_id=successor)[0]["lock_key"] == "user [redacted]"


def test_list_hides_the_keys_of_a_large_job_whole(conn, parent):
    steps = {f"step {number}": 1 for number in range(60)}
    call(conn, "save_steps", job_ids=[parent["id"]], lease_nos=[parent["lease_no"]], steps=[Jsonb(steps)])
    assert call(conn, "search_jobs")[0]["idempotency_key"] == "[redacted]"
    assert call(conn, "show_job", job_id=parent["id"])[0]["idempotency_key"] == "greet [redacted]"


def test_keys_without_secrets_stay_as_they_are(conn):
    make_kind(conn, "parent", redact=["email"])
    enqueue(conn, "parent", {"email": ADA}, idempotency_key="100% + more", lock_key="order-7")
    [job] = call(conn, "search_jobs")
    assert (job["idempotency_key"], job["lock_key"]) == ("100% + more", "order-7")


@pytest.mark.parametrize(
    ("payload", "spelling"),
    [
        ({"rows": [{"EMAIL": {"work": [BOB]}}]}, BOB),
        ({"email": BOB}, BOB.upper()),
        ({"email": BOB}, "bob%40example.org"),
        ({"email": "bob smith"}, "bob+smith"),
        ({"email": "b\u00f6b smith"}, "b?b smith"),
        ({"email": 'bob "b" smith'}, r"bob \"b\" smith"),
        ({"email": "long " * 20}, "long " * 8),
        ({"email": 4711000}, "4711000"),
        ('{"email": 4711.50}', "4711.5"),
    ],
)
def test_quick_test_of_a_key_misses_no_spelling(conn, payload, spelling):
    make_kind(conn, "parent", redact=["email"])
    text = payload if isinstance(payload, str) else json.dumps(payload)
    conn.execute("select mdm.enqueue_job('parent', %s, p_idempotency_key => %s)", [text, f"for {spelling}"])
    fail(conn, claim_one(conn, "parent"), retryable=False)
    assert call(conn, "search_jobs")[0]["idempotency_key"] == "for [redacted]"
    assert value(conn, "select idempotency_key from mdm.v_job_dlq") == "for [redacted]"


def test_key_without_a_secret_needs_no_masking(conn):
    make_kind(conn, "parent", redact=["token"])
    job_id = enqueue(conn, "parent", {"to": BOB, "order": 7, "token": ["", "zq7kx9vw"]})
    assert rows(conn, "select * from mdm._key_sources(%s, %s)", job_id, f"order 7 of {BOB}") == []


def test_dead_job_with_a_large_payload_is_found_by_its_key(conn):
    make_kind(conn, "parent", redact=["attachment"])
    enqueue(conn, "parent", {"attachment": secrets.token_urlsafe(100_000)}, idempotency_key="invoice-7")
    fail(conn, claim_one(conn, "parent"), retryable=False)
    assert value(conn, "select idempotency_key from mdm.v_job_dlq") == "invoice-7"


@pytest.mark.parametrize("is_deleted", [False, True], ids=["with its job", "after its job"])
def test_cool_down_of_a_masked_key_ends_alone(conn, is_deleted):
    make_kind(conn, "parent", redact=["email"])
    for email in (ADA, BOB):
        cool_down_key(conn, start_parent(conn, payload={"email": email}, lock_key=email), delay="1 hour")
    if is_deleted:
        conn.execute("delete from mdm.aa_job")
    keys = "select lock_key from mdm.v_job_cool_down order by job_id"
    first, second = rows(conn, keys)
    assert first["lock_key"].startswith("[redacted] #")
    call(conn, "end_lock_key_cool_down", name="parent", lock_key=first["lock_key"])
    assert rows(conn, keys) == [second]
