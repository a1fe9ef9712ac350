"""The values of a kind's redacted keys stay out of the errors that are stored with its jobs."""

import json

import pytest

from factories import waits
from factories.jobs import call, claim_one, enqueue, fail, job, make_kind, value
from runnerkit import drain

KIND = "signup"
LONG = "Dear Ann, " + "your invoice is attached. " * 9
PAYLOAD = {"Token": "tok-AAA", "user": {"card": {"number": 4111, "pin": "1+"}, "name": "Ann"}, "body": LONG}


@pytest.fixture
def job_id(conn):
    make_kind(conn, KIND, max_attempts=1, redact=["token", "card", "body", "note"])
    return enqueue(conn, KIND, {**PAYLOAD, "note": ['a "b"\nc', "Error"]})


@pytest.mark.parametrize(
    ("error", "stored"),
    [
        ('ValueError: invalid "tok-AAA" for Ann', 'ValueError: invalid "[redacted]" for Ann'),
        ("card 4111, pin 1+, row 21+", "card [redacted], pin [redacted], row 21+"),
        ('not sent: "a \\"b\\"\\nc"', 'not sent: "[redacted]"'),
        (f"refused {LONG[:100]}", "refused [redacted]"),
        (LONG[:32], "[redacted]"),
        (f"{LONG}!", "[redacted]!"),
        ("not null\nDETAIL:  Failing row contains (TOK-AAA,\n\nnull).", "not null"),
        ("failed\n[SQL: insert]\n[parameters: ('TOK',)]", "failed"),
        ("a\nCONTEXT:  COPY t: TOK\n\nDuring handling of it: b", "a\n\nDuring handling of it: b"),
    ],
)
def test_error_loses_the_redacted_values(conn, job_id, error, stored):
    call(conn, "fail_job", job_id=job_id, lease_no=claim_one(conn, KIND)["lease_no"], error=error)
    assert job(conn, job_id)["last_error"] == stored
    assert value(conn, "select payload ->> 'last_error' from mdm.aa_audit_log where action = 'job_dlq'") == stored


def test_reason_of_a_release_loses_them_too(conn, job_id):
    call(conn, "release_job", job_id=job_id, lease_no=claim_one(conn, KIND)["lease_no"], reason="tok-AAA is busy")
    assert job(conn, job_id)["last_error"] == "released: [redacted] is busy"


def test_kind_without_redaction_keeps_the_details(conn):
    make_kind(conn, KIND)
    job_id = enqueue(conn, KIND, PAYLOAD)
    call(conn, "fail_job", job_id=job_id, lease_no=claim_one(conn, KIND)["lease_no"], error="a\nDETAIL:  tok-AAA")
    assert job(conn, job_id)["last_error"] == "a\nDETAIL:  tok-AAA"


@pytest.mark.parametrize("statement", ["insert into mdm.aa_tenant (id, name) values (null, %s)", "select %s::int"])
@pytest.mark.parametrize("way", ["write", "connection"])
def test_failed_write_shows_operators_no_redacted_value(conn, dsn, job_id, way, statement):
    def handler(job, ctx):
        (ctx.write if way == "write" else ctx.connection().execute)(statement, [job.payload["Token"]])

    assert drain(dsn, {KIND: handler}).dead == 1
    stored = "select (select json_agg(a) from mdm.aa_audit_log a), (select json_agg(s) from mdm.aa_job_step s)"
    shown = json.dumps([job(conn, job_id)["last_error"], *conn.execute(stored).fetchone()])
    assert "tok-AAA" not in shown
    assert "not-null constraint" in shown or "invalid input syntax" in shown


def test_values_from_steps_children_and_signals_are_redacted_in_errors_and_progress(conn, connect):
    make_kind(conn, "parent", redact=["token"])
    waits.wait(conn, waits.start_parent(conn), waits.CHILD, {"signal": "go"})
    waits.finish_with(conn, claim_one(conn), {"token": "of-child"})
    waits.send(conn, "go", [{"token": "of-signal"}])
    parent, _ = waits.resume(conn)
    lease = {"job_id": parent["id"], "lease_no": parent["lease_no"]}
    text, hidden = "of-child, of-signal, of-step", "[redacted], [redacted], [redacted]"
    call(conn, "save_step", **lease, name="login", value={"token": "of-step"})
    call(conn, "save_step", **lease, name="progress", value={"done": 1, "note": text})
    monitor = connect(role="mdm_monitor")
    assert hidden in call(monitor, "explain_job", job_id=parent["id"])[0]["detail"]
    call(conn, "fail_job", **lease, error=text)
    [shown] = call(monitor, "show_job", job_id=parent["id"])
    assert (shown["last_error"], shown["progress"]) == (hidden, {"done": 1, "note": hidden})


def test_input_that_pydantic_has_shortened_is_dropped(conn):
    make_kind(conn, "login", redact=["password"])
    enqueue(conn, "login", {"password": "correct-horse-battery-staple-4711"})
    claimed = claim_one(conn, "login")
    error = "Field required [type=missing, {}input_type=dict]"
    fail(conn, claimed, error.format("input_value={'host': 'mail.example.or...se-battery-staple-4711'}, "))
    assert job(conn, claimed["id"])["last_error"] == error.format("")
