"""Names and keys are masked for operators, who can still act on them. Everybody else gets them as they are."""

import json
import secrets

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    call,
    claim,
    claim_one,
    cool_down_key,
    enqueue,
    fail,
    finish,
    make_due,
    make_kind,
    refused,
    rows,
    value,
)
from factories.waits import CHILD, continue_job, resolve, resume, send, start_parent, wait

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
    assert value(conn, audited) == "[redacted]"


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


def shown_keys(conn, job_id):
    """Return the idempotency key and lock key of a job, on which its page and the search agree."""
    [page] = call(conn, "show_job", job_id=job_id)
    [listed] = call(conn, "search_jobs", filter=Jsonb({"job_ids": [job_id]}))
    [keys] = {(row["idempotency_key"], row["lock_key"]) for row in (page, listed)}
    return keys


def test_only_secret_keys_of_children_are_hidden_once_their_parent_is_deleted(conn, connect, parent):
    keys = [(f"mail {ADA}", "mails"), ("order 7", f"of {BOB}"), ("order 8", None)]
    wait(conn, parent, *({**CHILD, "idempotency_key": key, "lock_key": lock_key} for key, lock_key in keys))
    children = [claim_one(conn) for _ in keys]
    for child in children:
        fail(conn, child, retryable=False)
    finish(conn, resume(conn)[0])
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01' where id = %s", [parent["id"]])
    call(conn, "purge_jobs")
    assert value(conn, "select count(*) from mdm.aa_job") == len(children)

    monitor = connect("mdm_monitor")
    dead = value(monitor, "select array_agg(idempotency_key order by id) from mdm.v_job_dlq")
    assert dead == ["[redacted]", "order 7", "order 8"]
    shown = [shown_keys(monitor, child["id"]) for child in children]
    assert shown == [("[redacted]", "mails"), ("order 7", "[redacted]"), ("order 8", None)]
    assert found(monitor, text="mail o") == []
    assert found(monitor, text=f"mail {ADA}") == [children[0]["id"]]
    call(conn, "replay_job", job_id=children[0]["id"])
    assert shown_keys(monitor, children[0]["id"]) == ("[redacted]", "mails")


def test_parents_that_share_a_child_are_deleted_without_waiting_for_each_other(conn, connect):
    make_kind(conn, "parent", redact=["email"])
    parents = [start_parent(conn, payload={"email": ADA}) for _ in range(2)]
    for parent in parents:
        wait(conn, parent, {**CHILD, "idempotency_key": f"mail {ADA}"})
    child = claim_one(conn)
    fail(conn, child, retryable=False)
    resolve(conn)
    for parent in claim(conn, "parent", limit=2):
        fail(conn, parent, retryable=False)
    other = connect()
    other.execute("set lock_timeout = '1s'")
    with conn.transaction(force_rollback=True):
        call(conn, "discard_job", job_id=parents[0]["id"])
        call(other, "discard_job", job_id=parents[1]["id"])
    call(conn, "discard_job", job_id=parents[0]["id"])
    assert shown_keys(conn, child["id"]) == ("[redacted]", None)
    call(conn, "discard_job", job_id=child["id"])
    assert value(conn, "select count(*) from mdm.aa_job_step") == 0


def test_child_that_is_discarded_while_its_parent_is_purged_violates_no_invariant(conn, connect, parent):
    wait(conn, parent, {**CHILD, "idempotency_key": f"mail {ADA}"})
    child = claim_one(conn)
    fail(conn, child, retryable=False)
    finish(conn, resume(conn)[0])
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01' where id = %s", [parent["id"]])
    with conn.transaction():
        call(conn, "purge_jobs")
        call(connect(), "discard_job", job_id=child["id"])
    assert value(conn, "select count(*) from mdm.aa_job") == 0
    assert {row["violations"] for row in call(conn, "check_job_invariants")} == {0}


def test_inherited_keys_stay_hidden_once_the_first_job_is_deleted(conn, parent):
    second = continue_job(conn, parent, payload={})
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01' where id = %s", [parent["id"]])
    call(conn, "purge_jobs")
    assert shown_keys(conn, second) == ("[redacted]", "[redacted]")
    third = continue_job(conn, claim_one(conn, "parent"), payload={}, lock_key="plain")
    assert shown_keys(conn, third) == ("[redacted]", "plain")


def test_key_of_a_child_stays_hidden_when_the_child_continues(conn, parent):
    wait(conn, parent, {**CHILD, "idempotency_key": f"mail {ADA}"})
    child = claim_one(conn)
    successor = continue_job(conn, child, payload={})
    assert shown_keys(conn, child["id"]) == ("[redacted]", None)
    assert shown_keys(conn, successor) == ("mail [redacted]", None)


def test_key_of_a_child_stays_hidden_when_a_newer_job_takes_its_place(conn, parent):
    wait(conn, parent, {**CHILD, "idempotency_key": f"mail {ADA}"})
    child = claim_one(conn)
    newer = enqueue(conn, **CHILD, idempotency_key=f"mail {ADA}", on_conflict="update")
    fail(conn, child)
    make_due(conn, child["id"])
    claim(conn, limit=2)
    resolve(conn)
    assert value(conn, "select max(child_id) from mdm.aa_job_wait_item") == newer
    assert shown_keys(conn, child["id"]) == ("[redacted]", None)


def test_key_of_a_child_stays_hidden_when_a_replay_gives_it_up(conn, parent):
    wait(conn, parent, {**CHILD, "idempotency_key": f"mail {ADA}"})
    child = claim_one(conn)
    fail(conn, child, retryable=False)
    fail(conn, resume(conn)[0], retryable=False)
    enqueue(conn, CHILD["job_kind"], idempotency_key=f"mail {ADA}", on_conflict="ignore_while_unfinished")
    call(conn, "replay_job", job_id=parent["id"])
    assert value(conn, "select count(*) from mdm.aa_job_wait_item where child_id = %s", child["id"]) == 0
    assert shown_keys(conn, child["id"]) == ("[redacted]", None)


def test_audit_hides_keys_but_not_arguments_of_the_same_name(conn):
    make_kind(conn, "parent", audit_level="full")
    job_id = enqueue(conn, "parent", {"signal": "green"}, idempotency_key="order-7")
    call(conn, "discard_job", job_id=job_id)
    details = value(
        conn, "select jsonb_agg(detail order by occurred_at) from mdm.v_job_audit where object_type = 'job'"
    )
    assert [each["idempotency_key"] for each in details] == ["[redacted]", "[redacted]"]
    assert details[1]["payload"] == {"signal": "green"}


def test_search_masks_no_key_that_is_null(conn):
    enqueue(conn, "reindex", lock_key="order-7")
    enqueue(conn, "reindex", idempotency_key="order-8")
    with conn.transaction():
        conn.execute("set local track_functions = 'pl'")
        calls = "select pg_stat_get_xact_function_calls('mdm._shown_key'::regproc)"
        before = value(conn, calls)
        assert found(conn, text="absent") == []
        assert value(conn, calls) == before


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
