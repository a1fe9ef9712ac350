"""_redact (model: aa_job_kind.redact): the listed keys of a payload are hidden, the rest is untouched."""

from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, call, fail, rows, value

HIDDEN = "[redacted]"


@pytest.mark.parametrize(
    ("payload", "keys", "shown"),
    [
        ({"a": 1, "b": 2}, [], {"a": 1, "b": 2}),
        ({"a": 1, "b": 2}, ["a"], {"a": HIDDEN, "b": 2}),
        ({"a": 1, "b": 2}, ["a", "b", "c"], {"a": HIDDEN, "b": HIDDEN}),
        ({"a": {"deep": 1}, "l": ["a"]}, ["a"], {"a": HIDDEN, "l": ["a"]}),
        ({"a": None}, ["a"], {"a": HIDDEN}),
        ({"n": {"a": 1, "b": 2}}, ["a"], {"n": {"a": HIDDEN, "b": 2}}),
        ({"l": [1, {"a": 1}, [{"a": 2}]]}, ["a"], {"l": [1, {"a": HIDDEN}, [{"a": HIDDEN}]]}),
        ({"A": 1, "aPi": {"Key": 2}}, ["a", "key"], {"A": HIDDEN, "aPi": {"Key": HIDDEN}}),
        ({"a": 1}, ["A"], {"a": HIDDEN}),
        ({"l": [], "o": {}}, ["a"], {"l": [], "o": {}}),
        ({"": 1, "é": 2}, ["", "é"], {"": HIDDEN, "é": HIDDEN}),
        ({"a": 1}, [None], {"a": 1}),
        ({"a": 1}, [None, "a"], {"a": HIDDEN}),
        ({}, ["a"], {}),
    ],
    ids=repr,
)
def test_redact_hides_the_listed_keys(conn: Connection, payload: Any, keys: Any, shown: Any) -> None:
    assert value(conn, "select mdm._redact(%s, %s, 0)", Jsonb(payload), keys) == shown


def test_redact_hides_what_lies_too_deep_for_the_stack(conn: Connection) -> None:
    """One such job must not take the view of all dead jobs away."""
    payload = '{"a":' * 2000 + '"secret"' + "}" * 2000
    shown = value(conn, "select mdm._redact(%s::jsonb, '{password}', 0)::text", payload)
    assert "secret" not in shown
    assert HIDDEN in shown


@pytest.mark.slow
def test_payload_that_is_too_much_text_takes_no_view_away(conn: Connection) -> None:
    """It is stored in 2 kB, and would be 1.2 GB in the answer."""
    conn.execute(
        """select mdm.enqueue_job('reindex', jsonb_build_object('a', jsonb_agg(n.value)), p_max_attempts => 1)
           from (select '1e131071'::numeric from generate_series(1, 9000)) n (value)"""
    )
    [bad] = rows(conn, "select id, lease_no from mdm.claim_job('w', '{reindex}')")
    fail(conn, bad)
    [dead] = rows(conn, "select * from mdm.v_job_dlq")
    assert dead["payload"] == "[numbers of more than 1,000 digits]"
    assert call(conn, "show_job", job_id=bad["id"])[0]["payload"] == dead["payload"]
    assert value(conn, "select length(mdm._redact(%s, '{}', 0) ->> 'a')", Jsonb({"a": "x" * 99999, "n": 1})) == 99999
