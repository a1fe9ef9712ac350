"""job_kind_settings: what a runner applies."""

from datetime import timedelta
from typing import Any

import pytest

from factories.jobs import Connection, call, make_kind


def test_job_kind_settings_of_registered_kinds(conn: Connection) -> None:
    make_kind(conn, "index_sync", handler_timeout="2 hours", enabled=False)
    call(conn, "pause_kind", job_kind="reindex")
    conn.execute("update mdm.aa_job_kind set paused_until = '2020-01-01' where job_kind = 'cleanup_jobs'")
    answer = call(conn, "job_kind_settings", kinds=["reindex", "nope", "index_sync", "cleanup_jobs", "reindex"])
    assert [tuple(row.values()) for row in answer] == [
        ("cleanup_jobs", timedelta(minutes=10), None, False),
        ("index_sync", timedelta(hours=2), timedelta(hours=2), False),
        ("reindex", timedelta(minutes=30), None, True),
    ]
    assert [*answer[0]] == ["job_kind", "stale_ttl", "handler_timeout", "paused"]


@pytest.mark.parametrize("kinds", [[], None, ["nope"], [None]])
def test_job_kind_settings_of_nothing(conn: Connection, kinds: Any) -> None:
    assert call(conn, "job_kind_settings", kinds=kinds) == []


def test_redacted_keys_of_registered_kinds(conn):
    conn.execute("""select mdm.set_job_kind('push', '{"redact": ["token"]}'), mdm.set_job_kind('plain')""")
    for kinds, expected in [(["push", "plain", "nope"], {"push": ["token"], "plain": []}), (None, {})]:
        assert conn.execute("select mdm.get_redacted_keys(%s) as keys", [kinds]).fetchone()[0] == expected
