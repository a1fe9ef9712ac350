"""register_job_kind: the code says how a kind begins, the operator how it goes on."""

from datetime import timedelta
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, actions, call, make_kind, refused, rows, snapshot


def register(conn: Connection, kind: str, **settings: Any) -> Any:
    [row] = call(conn, "register_job_kind", job_kind=kind, settings=settings)
    return row["register_job_kind"]


def test_missing_kind_is_registered_with_its_settings(conn: Connection) -> None:
    assert register(conn, "new", max_attempts=5, base_delay="10 seconds") is None
    [row] = rows(conn, "select max_attempts, base_delay, max_delay from mdm.aa_job_kind where job_kind = 'new'")
    assert row == {"max_attempts": 5, "base_delay": timedelta(seconds=10), "max_delay": timedelta(hours=24)}
    assert actions(conn, "new") == ["job_kind_changed"]


def test_registered_kind_keeps_what_it_has_and_tells_what_differs(conn: Connection) -> None:
    make_kind(conn, "old", max_attempts=8, base_delay="1 minute", redact=["a"], handler_timeout="1 hour")
    before = snapshot(conn), rows(conn, "select * from mdm.aa_job_kind")
    same: dict[str, Any] = {
        "max_attempts": 8,
        "base_delay": "60 seconds",
        "redact": ["a"],
        "handler_timeout": "3600 seconds",
    }
    assert register(conn, "old", **same) == {}
    assert register(conn, "old") == {}
    assert register(conn, "old", **same | {"max_attempts": 5, "handler_timeout": None}) == {
        "max_attempts": 8,
        "handler_timeout": "01:00:00",
    }
    assert (snapshot(conn), rows(conn, "select * from mdm.aa_job_kind")) == before


@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("Ship Order", {}),
        (None, {}),
        ("new", {"max_attempts": 0}),
        ("new", {"max_attempts": "many"}),
        ("new", {"retries": 3}),
        ("reindex", {"base_delay": "soon"}),
    ],
)
def test_what_cannot_be_registered_is_refused_and_leaves_nothing(
    conn: Connection, kind: str | None, settings: Any
) -> None:
    before = rows(conn, "select * from mdm.aa_job_kind")
    with refused("MJ005"):
        conn.execute("select mdm.register_job_kind(%s, %s)", [kind, Jsonb(settings)])
    assert rows(conn, "select * from mdm.aa_job_kind") == before
