"""No bound hides a result in silence: a filter finds its jobs, and a command says on stderr what it has cut."""

import json

import pytest

from factories.jobs import add_ended, call, claim, enqueue_many, make_kind, refused
from factories.outbox import make_endpoint, make_events
from incli import run
from jobrunner.admin.queries.webhooks import REPLAY_LIMIT

DEAD_DELIVERIES = """
    insert into mdm.aa_webhook_delivery (event_id, endpoint_id, status, completed_at)
    select id, %s, 'dlq', now() from mdm.aa_outbox_event"""


def answer(dsn, *arguments):
    code, out, err = run(dsn, *arguments, "--json")
    assert code == 0, err
    return json.loads(out), err


def groups(dsn, *options):
    found, note = answer(dsn, "dlq", "list", "--group", *options)
    return [(group["job_kind"], group["jobs"]) for group in found], note


@pytest.mark.slow
def test_old_dead_jobs_are_found_behind_an_outage(conn, dsn, tenant):
    add_ended(conn, 30, make_kind(conn, "invoice"), tenant_id=tenant, error="no address", days_ago=3)
    add_ended(conn, 10_050, make_kind(conn, "sync"), error="timeout", days_ago=1)
    for options in (("--tenant", "one"), ("--before", "2d"), ("--error", "address"), ("--like", "no address")):
        assert groups(dsn, *options) == ([("invoice", 30)], "")
        found, note = answer(dsn, "dlq", "list", *options)
        assert [job["job_kind"] for job in found] == ["invoice"] * 30
        assert note == ""
    assert groups(dsn, "--tenant", "one", "--error", "timeout") == ([], "no dead job matches\n")

    found, note = groups(dsn)
    assert found == [("sync", 10_000)]
    assert "only the latest 10,000 matching jobs are counted" in note
    older = note.split()[-2:]
    assert groups(dsn, *older) == ([("sync", 51), ("invoice", 30)], "")
    assert "only the largest 1 of 2 groups" in groups(dsn, *older, "--limit", "1")[1]
    assert "more than these 50" in answer(dsn, "dlq", "list")[1]
    assert "counts stop at 10,000" in answer(dsn, "top")[1]

    conn.execute("update mdm.aa_job set completed_at = now() where job_kind = 'sync'")
    assert groups(dsn, *groups(dsn)[1].split()[-2:]) == ([("invoice", 30)], "")


def test_top_says_that_more_jobs_are_running(conn, dsn):
    enqueue_many(conn, "reindex", 11)
    claim(conn, limit=10)
    assert answer(dsn, "top")[1] == ""
    claim(conn)
    assert answer(dsn, "top")[1] == "only the 10 longest-running jobs are shown\n"


def test_webhook_lists_and_warnings_say_where_they_stop(conn, dsn, tenant):
    make_events(conn, tenant, 1001)
    conn.execute(DEAD_DELIVERIES, (make_endpoint(conn, tenant),))
    assert "counts stop at 1,000" in answer(dsn, "webhooks", "list")[1]
    assert "more than these 1:" in answer(dsn, "webhooks", "list", "--limit", "1")[1]
    assert "more than these 50" in answer(dsn, "webhooks", "dead")[1]
    assert answer(dsn, "webhooks", "dead", "--limit", "1002")[1] == ""
    assert "1000 or more dead" in run(dsn, "status")[1]


def test_replay_of_deliveries_asks_for_as_many_as_one_call_allows(conn, tenant):
    endpoint_id = make_endpoint(conn, tenant)
    call(conn, "replay_deliveries", endpoint_id=endpoint_id, limit=REPLAY_LIMIT)
    with refused("MJ005"):
        call(conn, "replay_deliveries", endpoint_id=endpoint_id, limit=REPLAY_LIMIT + 1)
