"""Operators see a result without the job's secrets but in its own shape, and producers see the real one."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import make_job, make_kind, value

LONG = "0123456789abcdefghijklmnopqrstuvwxyz-ABCDEFG"
ROWS = [{"row": number, "text": "a\nDETAIL: 100% of it" * 5} for number in range(1000)]


def shown(conn, secret, result, *, step=None):
    make_kind(conn, "reindex", redact=["token"])
    job_id = make_job(conn, "done", payload={"token": secret})["id"]
    for name, saved in {"result": result, "login": step}.items():
        conn.execute(
            "insert into mdm.aa_job_step (job_id, name, value) values (%s, %s, %s)", (job_id, name, Jsonb(saved))
        )
    assert value(conn, "select result from mdm.get_job(%s)", job_id) == result
    return value(conn, "select result from mdm.show_job(%s)", job_id)


@pytest.mark.parametrize(
    ("secret", "result", "expected"),
    [
        ("s3cret", "s3cret", "[redacted]"),
        ("a b/c", {"link": "/in?t=a+b%2Fc&x=1", "n": [1.5, None]}, {"link": "/in?t=[redacted]&x=1", "n": [1.5, None]}),
        ('say "hi":\\', ['I say "hi":\\', "", ":"], ["I [redacted]", "", ":"]),
        ({"version": 1}, {"sent": 1, "ok": True}, {"sent": 1, "ok": True}),
        (4711, {"pin": 4711, "at": 1747110}, {"pin": "[redacted]", "at": 1747110}),
        ("Ada@example.org", ["to ada@example.org"], ["to [redacted]"]),
        (["tok-a", "tok-b"], {"tok-a": 1, "tok-b": 2}, {"[redacted]": 1, "[redacted] 2": 2}),
        ("dact", {"token": "fresh", "link": "/fresh"}, {"token": "[redacted]", "link": "/[redacted]"}),
        (LONG, ["a", f"b {LONG[:40]}...", "c", LONG, "z"], ["a", "b [redacted]", "c", "[redacted]", "z"]),
        ("s3\x02cret", ["\x01\x02", "a s3\x02cret"], ["\x01\x02", "a [redacted]"]),
        ("Ada@example.org", [r'{"to": "ada\u0040example.org"}'], ['{"to": "[redacted]"}']),
        ("s3cret\nkey", ["  | Error: s3cret\n  | key"], ["  | Error: [redacted]"]),
        (4711, 4711, "[redacted]"),
        ("s3cret", [], []),
        (None, ["a"], ["a"]),
    ],
)
def test_secrets_are_masked_inside_the_result(conn, secret, result, expected):
    assert shown(conn, secret, result) == expected


def test_large_result_keeps_its_length(conn):
    result = {"rows": ROWS, "links": [f"/{number}/s3cret" for number in range(500)], "text": "x" * 70000 + "s3cret"}
    links = [f"/{number}/[redacted]" for number in range(500)]
    assert shown(conn, "s3cret", result) == {"rows": ROWS, "links": links, "text": "x" * 70000 + "[redacted]"}


def test_many_addresses_are_masked_in_any_case(conn):
    addresses = [f"Person.{number}@example.org" for number in range(250)]
    assert shown(conn, addresses, [f"to {each.lower()}" for each in addresses]) == ["to [redacted]"] * 250


def test_secret_of_a_step_is_masked(conn):
    assert shown(conn, None, ["with s3cret"], step={"token": "s3cret"}) == ["with [redacted]"]


def test_large_result_of_a_job_with_very_many_secrets_is_hidden_as_a_whole(conn):
    addresses = [f"person.{number}@example.org" for number in range(12000)]
    assert shown(conn, addresses, addresses) == "[redacted: too large to search for so many secrets]"


def test_small_result_of_a_job_with_very_many_secrets_is_shown(conn):
    addresses = [f"person.{number}@example.org" for number in range(12000)]
    assert shown(conn, addresses, {"sent": 11999, "bad": addresses[7]}) == {"sent": 11999, "bad": "[redacted]"}
