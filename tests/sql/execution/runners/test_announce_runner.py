"""announce_runner: the registry of live runners. What enqueue makes of it is tested with enqueue_job."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest

from factories.dashboard import bind
from factories.jobs import Connection, call, make_tenant, refused, rows, value


def announce(conn: Connection, runner_id: str | None = "r1", kinds: Any = ("reindex",), **parameters: Any) -> None:
    call(conn, "announce_runner", runner_id=runner_id, kinds=None if kinds is None else list(kinds), **parameters)


def runners(conn: Connection) -> list[dict[str, Any]]:
    return rows(conn, "select * from mdm.aa_job_runner order by runner_id")


def test_announced_runner_is_live_for_90_seconds(conn: Connection) -> None:
    tenant_id = uuid4()
    announce(conn, kinds=["reindex", "email_send"], tenant_ids=[tenant_id], hungry=False)
    [row] = runners(conn)
    assert (row["runner_id"], row["kinds"], row["tenant_ids"]) == ("r1", ["reindex", "email_send"], [tenant_id])
    assert row["hungry"] is False
    conn.execute("update mdm.aa_job_runner set seen_at = clock_timestamp() - interval '80 seconds'")
    assert len(call(conn, "job_runners")) == 1
    conn.execute("update mdm.aa_job_runner set seen_at = clock_timestamp() - interval '90 seconds'")
    assert call(conn, "job_runners") == []


@pytest.mark.parametrize("seconds_left", [-1, 1, 89, 120, 10_000])
def test_expiry_is_renewed_only_if_it_is_too_early_or_too_late(conn, seconds_left):
    announce(conn)
    conn.execute("update mdm.aa_job_runner set expires_at = now() + %s", [timedelta(seconds=seconds_left)])
    [before] = runners(conn)
    announce(conn)
    [after] = runners(conn)
    renewed = after["seen_at"] + timedelta(seconds=150)
    assert after["expires_at"] == (before["expires_at"] if seconds_left == 120 else renewed)


def test_announce_runner_treats_null_as_the_default(conn: Connection) -> None:
    announce(conn, tenant_ids=None, hungry=None)
    call(conn, "announce_runner", runner_id="r2", kinds=["reindex"])
    assert [(row["tenant_ids"], row["hungry"]) for row in runners(conn)] == [(None, True)] * 2


def test_later_announcement_replaces_the_earlier(conn: Connection) -> None:
    announce(conn, hungry=True)
    [before] = runners(conn)
    announce(conn, kinds=["index_sync"], tenant_ids=[], hungry=False)
    [after] = runners(conn)
    assert (after["kinds"], after["tenant_ids"], after["hungry"]) == (["index_sync"], [], False)
    assert after["seen_at"] > before["seen_at"]


def test_empty_list_of_kinds_takes_a_runner_off(conn: Connection) -> None:
    announce(conn, "r1")
    announce(conn, "r2")
    announce(conn, "r1", kinds=[])
    announce(conn, "never seen", kinds=[])
    assert [row["runner_id"] for row in runners(conn)] == ["r2"]


def test_announcement_removes_expired_runners(conn: Connection) -> None:
    announce(conn, "dead")
    announce(conn, "alive")
    conn.execute("update mdm.aa_job_runner set expires_at = clock_timestamp() where runner_id = 'dead'")
    announce(conn, "r1")
    assert [row["runner_id"] for row in runners(conn)] == ["alive", "r1"]


def test_announced_runner_tells_since_when_no_worker_is_free(conn: Connection) -> None:
    announce(conn)
    assert (runners(conn)[0]["free"], runners(conn)[0]["busy_since"]) == (None, None), "it does not tell"
    announce(conn, free=0, stuck=1)
    [first] = runners(conn)
    assert (first["free"], first["stuck"], first["busy_since"]) == (0, 1, first["seen_at"])
    announce(conn, free=0, stuck=0)
    assert runners(conn)[0]["busy_since"] == first["seen_at"] < runners(conn)[0]["seen_at"]
    announce(conn, free=2, stuck=0)
    assert runners(conn)[0]["busy_since"] is None


def test_bound_login_counts_only_the_runners_that_serve_its_tenants(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    ours, theirs = make_tenant(conn), make_tenant(conn)
    bind(conn, "test_mdm_monitor", ours)
    bound = connect(role="mdm_monitor")
    counts = "select array[mdm.count_runners(), mdm.count_runners('reindex')]"
    announce(conn, "theirs", tenant_ids=[theirs])
    assert value(bound, counts) == [0, 0]
    announce(conn, "shared", tenant_ids=[ours, theirs])
    announce(conn, "for all")
    announce(conn, "other kind", kinds=["index_sync"], tenant_ids=[ours])
    assert value(bound, counts) == [3, 2]
    assert value(conn, counts) == [4, 3]


def test_expired_runner_comes_back(conn: Connection) -> None:
    announce(conn)
    conn.execute("update mdm.aa_job_runner set expires_at = '2020-01-01'")
    announce(conn)
    assert len(runners(conn)) == 1


def test_announcement_waits_for_nobody_elses_row(conn: Connection, connect: Callable[..., Connection]) -> None:
    announce(conn, "other")
    conn.execute("update mdm.aa_job_runner set expires_at = '2020-01-01'")
    holder = connect(autocommit=False)
    holder.execute("select from mdm.aa_job_runner for update")
    conn.execute("set statement_timeout = '60s'")
    announce(conn, "r1")
    assert [row["runner_id"] for row in runners(conn)] == ["other", "r1"]


@pytest.mark.parametrize("parameters", [{"runner_id": None}, {"kinds": None}])
def test_announce_runner_refuses_nulls(conn: Connection, parameters: Any) -> None:
    with refused("MJ005", match="p_runner_id or p_kinds is NULL"):
        announce(conn, **parameters)
