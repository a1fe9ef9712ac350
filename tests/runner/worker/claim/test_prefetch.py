"""How many jobs a claim asks for."""

import pytest

from factories.jobs import enqueue_many, make_kind, value
from jobrunner.worker.claim import fetcher, prefetch
from jobrunner.worker.claim.prefetch import Prefetch
from jobrunner.worker.limits.local_rates import Cap
from runnerkit import drain


def after_a_second(runs):
    """Four workers have completed this many runs at an even pace."""
    sizes = Prefetch(4, now=0)
    for run in range(1, runs + 1):
        sizes.measure(run, now=run / runs)
    return sizes


@pytest.mark.parametrize(("runs", "size"), [(1, 1), (6, 1), (21, 6), (50, 9), (1005, 101)])
def test_claim_from_a_backlog_grows_with_the_speed_of_the_workers(runs, size):
    sizes = after_a_second(runs)
    sizes.plan_top_up(full=True, has_limits=False, now=1)
    assert sizes.claim_size(free=1, held=3) == size


@pytest.mark.parametrize(("claim_seconds", "waiting"), [(0.003, 33), (0.025, 51), (0.04, 66), (1, 66)])
def test_quick_claims_wait_until_more_of_the_prefetched_jobs_have_started(claim_seconds, waiting):
    sizes = after_a_second(1005)  # 100 jobs are prefetched
    sizes.claim_seconds = claim_seconds
    assert sizes.claim_size(free=-waiting - 1, held=100) == 0
    assert sizes.claim_size(free=-waiting, held=100) == 100 - waiting


def test_top_up_needs_a_backlog_and_a_free_worker():
    sizes = after_a_second(21)
    sizes.plan_top_up(full=True, has_limits=False, now=1)
    assert sizes.claim_size(free=0, held=4) == 0
    sizes.plan_top_up(full=False, has_limits=False, now=1)
    assert sizes.claim_size(free=1, held=3) == 1


def test_slow_jobs_that_end_together_do_not_count_as_fast():
    sizes = Prefetch(4, now=0)
    sizes.plan_top_up(full=True, has_limits=False, now=0)
    sizes.measure(4, now=0.6)
    assert sizes.claim_size(free=4, held=0) == 4


@pytest.mark.parametrize(("seconds_later", "size"), [(59, 1), (61, 6)])
def test_limited_job_suspends_the_top_up_for_a_minute(seconds_later, size):
    sizes = after_a_second(21)
    sizes.plan_top_up(full=True, has_limits=True, now=0)
    sizes.plan_top_up(full=True, has_limits=False, now=seconds_later)
    assert sizes.claim_size(free=1, held=3) == size


@pytest.mark.parametrize(("limit", "largest"), [(None, 9), ("max_running", 1), ("cap", 1)])
def test_runner_tops_up_only_jobs_without_limits(conn, dsn, monkeypatch, limit, largest):
    # A fixed speed keeps the result independent of the machine.
    monkeypatch.setattr(prefetch.Throughput, "measure", lambda self, *_: setattr(self, "per_second", 50))
    monkeypatch.setattr(prefetch, "AHEAD_SECONDS", 0)
    monkeypatch.setattr(fetcher, "UNSTARTED_SECONDS", 3600)  # a released job could be overtaken
    make_kind(conn, "steady", max_running=50 if limit == "max_running" else None)
    enqueue_many(conn, "steady", 12)
    caps = {"steady": Cap(1000, 1000)} if limit == "cap" else {}
    seen = []
    drain(dsn, {"steady": lambda job, ctx: seen.append(job.id)}, concurrency=1, caps=caps)
    assert seen == value(conn, "select array_agg(id order by id) from mdm.aa_job")
    assert value(conn, "select max(claimed_together) from mdm.aa_job") == largest
