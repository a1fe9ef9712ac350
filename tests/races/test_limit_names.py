"""Kinds and shared limits that are created, joined and dropped at the same time."""

import pytest

from factories.jobs import call, make_kind, refused, rows, value


def new_kind(conn):
    make_kind(conn, "api")


def new_limit(conn):
    return call(conn, "declare_shared_limit", name="api", settings={"max_running": 1})


def join(conn):
    make_kind(conn, "sms", shared_limit="api")


def drop(conn):
    call(conn, "drop_shared_limit", name="api")


@pytest.mark.parametrize(("first", "second"), [(new_kind, new_limit), (new_limit, new_kind)])
def test_only_the_first_gets_the_name(overlap, first, second):
    with refused("MJ005", match="api is the name of a"):
        overlap(first, second)


def test_two_runners_register_a_limit_once(conn, overlap):
    assert overlap(new_limit, new_limit) == []
    assert value(conn, "select count(*) from mdm.aa_audit_log where object_id = 'api'") == 1


def test_concurrent_changes_are_both_kept(conn, overlap):
    new_limit(conn)
    overlap(
        lambda early: call(early, "set_shared_limit", name="api", settings={"max_running": 5}),
        lambda late: call(late, "set_shared_limit", name="api", settings={"max_rate": "5/s"}),
    )
    stored = rows(conn, "select max_running, max_rate from mdm.v_job_shared_limit")
    assert stored == [{"max_running": 5, "max_rate": "5/s"}]


@pytest.mark.parametrize(("first", "second", "sqlstate"), [(join, drop, "MJ004"), (drop, join, "MJ005")])
def test_no_kind_joins_a_dropped_limit(conn, overlap, first, second, sqlstate):
    new_limit(conn)
    with refused(sqlstate):
        overlap(first, second)
