"""A tenant's limit is accepted for every kind, and `limit` says where it has no effect."""

import json

import pytest

import incli
from factories.jobs import call, make_kind, make_tenant, rows
from jobrunner.admin.queries.limit_gaps import LimitGaps
from runnerkit import run

# What is said about a tenant's limit of two jobs at once, with a rate.
GAPS = {
    "bulk_import": None,
    "cleanup_jobs": "no effect on cleanup_jobs",
    "email_send": None,
    "gin_backfill": "no effect on gin_backfill",
    "index_sync": "no effect on index_sync",
    "outbox_dispatch": "no effect on webhooks, unless it is 0",
    "reindex": "holds for its own reindexes, but has no effect on a reindex of all tenants",
    "virus_scan": None,
}


def test_limit_is_stored_for_every_kind_and_says_where_it_has_no_effect(dsn, conn, tenant):
    for kind in (row["job_kind"] for row in rows(conn, "select job_kind from mdm.v_job_kind")):
        assert incli.run(dsn, "limit", kind)[2] == ""
        code, out, notes = incli.run(dsn, "limit", kind, "--tenant=one", "--max-running=2", "--max-rate=5/s", "--json")
        assert code == 0
        assert '"5/s"' in json.dumps([json.loads(line) for line in out.splitlines()])
        for said in notes, incli.run(dsn, "limit", kind)[2]:
            assert GAPS[kind] in said if GAPS[kind] else "no effect" not in said


def test_limit_does_not_say_who_enforces_a_rate_without_effect(dsn, tenant):
    assert "enforce" not in incli.run(dsn, "limit", "index_sync", "--tenant=one", "--max-rate=5/s")[2]
    assert "enforce" in incli.run(dsn, "limit", "reindex", "--tenant=one", "--max-rate=5/s")[2]


def test_hold_of_webhooks_has_no_gap_but_a_default_concurrency_has(dsn, tenant):
    assert incli.run(dsn, "limit", "outbox_dispatch", "--tenant=one", "--max-running=0")[2] == ""
    assert GAPS["outbox_dispatch"] in incli.run(dsn, "limit", "outbox_dispatch", "--max-running-per-tenant=3")[2]


def test_shared_limit_names_the_gaps_of_its_kinds(dsn, conn, tenant):
    make_tenant(conn, "other")
    call(conn, "set_shared_limit", name="heavy", settings="{}")
    for kind in "index_sync", "bulk_import":
        make_kind(conn, kind, shared_limit="heavy")
    assert GAPS["index_sync"] in incli.run(dsn, "limit", "heavy", "--tenant=one", "--max-running=0")[2]
    assert GAPS["index_sync"] in incli.run(dsn, "limit", "index_sync")[2]
    assert incli.run(dsn, "limit", "heavy", "--tenant=other")[2] == ""


@pytest.mark.slow
@pytest.mark.parametrize("processes", [(), ("--processes", "2")])
def test_runner_of_some_tenants_is_refused_if_no_kind_has_tenants(dsn, tenant, processes):
    code, _, err = run(dsn, "--kinds", "index_*,gin_backfill,cleanup_jobs", "--tenants", "one", "--drain", *processes)
    assert code == 2
    assert "the jobs of cleanup_jobs, gin_backfill, index_sync belong to no tenant" in err


@pytest.mark.slow
def test_runner_of_some_tenants_starts_if_one_kind_has_tenants(dsn, tenant):
    assert run(dsn, "--kinds", "cleanup_jobs,reindex", "--tenants", "one", "--drain")[0] == 0


@pytest.mark.slow
def test_own_handler_with_a_built_in_name_may_serve_some_tenants(dsn, tenant):
    assert run(dsn, "--exec", "index_sync=true", "--kinds", "index_sync", "--tenants", "one", "--drain")[0] == 0


def test_own_kind_with_a_built_in_name_has_no_gap():
    engine_alone = LimitGaps(has_kinds=False)
    assert engine_alone.notes(GAPS) == [
        "A tenant's limit has no effect on cleanup_jobs, because a cleanup serves all tenants."
    ]
    assert not engine_alone.ignore_tenants(["index_sync"])
