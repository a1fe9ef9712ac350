"""Dispatched events go once they are older than outbox_dispatch keeps its jobs."""

from collections.abc import Callable
from uuid import UUID

import pytest

from factories.jobs import Connection, make_kind, value
from factories.outbox import compact, make_endpoint


def make_events(conn: Connection, count: int, dispatched: str | None) -> None:
    conn.execute(
        "insert into mdm.aa_outbox_event (event_type, dispatched_at)"
        " select 'entity.updated', clock_timestamp() - %s::interval from generate_series(1, %s)",
        (dispatched, count),
    )


def left(conn: Connection) -> int:
    return int(value(conn, "select count(*) from mdm.aa_outbox_event"))


def test_compaction_keeps_what_waits_and_what_is_young(conn: Connection) -> None:
    make_events(conn, 2, None)
    make_events(conn, 3, "23 hours")
    make_events(conn, 4, "25 hours")
    assert compact(conn) == 4
    assert (left(conn), compact(conn)) == (5, 0)


def test_compaction_is_bounded(conn: Connection) -> None:
    make_events(conn, 7, "30 hours")
    assert [compact(conn, limit=limit) for limit in (2, 4, 500)] == [2, 4, 1]


def test_compaction_takes_the_oldest_first(conn: Connection) -> None:
    make_events(conn, 1, "30 hours")
    make_events(conn, 1, "40 hours")
    assert compact(conn, limit=1) == 1
    assert value(conn, "select dispatched_at > clock_timestamp() - interval '35 hours' from mdm.aa_outbox_event")


@pytest.mark.parametrize("retention", [None, "-1 hours"])
def test_outbox_without_a_retention_keeps_events_forever(conn: Connection, retention: str | None) -> None:
    make_events(conn, 2, "100000 hours")
    make_kind(conn, "outbox_dispatch", retention_done=retention)
    assert (compact(conn), left(conn)) == (0, 2)


def test_compaction_skips_events_that_others_hold(conn: Connection, connect: Callable[..., Connection]) -> None:
    make_events(conn, 3, "30 hours")
    other = connect(autocommit=False)
    assert compact(other, limit=2) == 2
    assert compact(conn) == 1
    other.commit()


def make_dead_events(conn: Connection, tenant: UUID, count: int, dispatched: str) -> None:
    """Write events of one microsecond, each with a dead delivery."""
    conn.execute(
        """with events as (
             insert into mdm.aa_outbox_event (event_type, dispatched_at)
             select 'dead', now() - %s::interval from generate_series(1, %s) returning id)
           insert into mdm.aa_webhook_delivery (event_id, endpoint_id, status, completed_at)
           select id, %s, 'dlq', now() from events""",
        (dispatched, count, make_endpoint(conn, tenant)),
    )


def test_events_that_must_stay_do_not_make_a_batch_smaller(conn: Connection, tenant: UUID) -> None:
    make_dead_events(conn, tenant, 250, "40 hours")
    make_events(conn, 300, "30 hours")
    assert [compact(conn, limit=200) for _ in range(3)] == [200, 100, 0]


@pytest.mark.parametrize("change", ["retention", "endpoint"])
def test_event_that_was_passed_is_deleted_once_it_may_go(conn: Connection, tenant: UUID, change: str) -> None:
    make_dead_events(conn, tenant, 250, "40 hours")
    assert compact(conn) == 0
    if change == "retention":
        make_kind(conn, "outbox_dispatch", retention_dlq="35 hours")
    else:
        conn.execute("delete from mdm.aa_webhook_endpoint")
    assert compact(conn) + compact(conn) == 250


def test_one_run_gets_past_more_dead_events_than_a_batch_reads(conn: Connection, tenant: UUID) -> None:
    make_dead_events(conn, tenant, 5200, "40 hours")
    conn.execute("update mdm.aa_outbox_event set dispatched_at = dispatched_at + id * interval '1 ms'")
    make_events(conn, 3, "30 hours")
    conn.execute("call mdm.cleanup_jobs()")
    assert left(conn) == 5200
