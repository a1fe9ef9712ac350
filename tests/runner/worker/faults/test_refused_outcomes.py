"""A runner whose outcomes are refused slows its claims, until it finishes a job."""

import pytest

from factories.jobs import KIND, enqueue, enqueue_many, make_kind, make_tenant, status, statuses, value
from runnerkit import drain, eventually, said, serving

pytestmark = pytest.mark.slow

REFUSE = """
    create function public.refuse() returns trigger language plpgsql as $$ begin {}; return new; end $$;
    create trigger refuse before insert on mdm.aa_audit_log for each row
      when (new.action::text = 'job_done' and {}) execute function public.refuse()
"""
RAISE = "raise 'the audit is full'"
BACKLOG = 100
WAYS = {
    "plain": lambda ctx: None,
    "write": lambda ctx: ctx.write("select 1"),
    "connection": lambda ctx: ctx.connection(),
}


@pytest.fixture
def admin(connect, monkeypatch):
    monkeypatch.setattr("jobrunner.execution.completion_retry.TRANSACTION_SECONDS", 300)  # however slow this machine is
    return connect()


@pytest.fixture
def short_pauses(monkeypatch):
    monkeypatch.setattr("jobrunner.worker.claim.fetcher.CLAIM_SECONDS", 0.05)


@pytest.mark.parametrize("way", WAYS)
def test_claims_are_two_seconds_apart_until_a_job_is_finished(dsn, admin, lines, way):
    runs = []

    def handler(job, ctx):
        runs.append(job.id)
        WAYS[way](ctx)

    admin.execute(REFUSE.format(RAISE, "true"))
    enqueue_many(admin, KIND, 3)
    with serving(dsn, {KIND: handler}, concurrency=4) as served:
        eventually(lambda: said(lines, "claims_stopped"))
        assert not served.pool.ready
        held_back = enqueue(admin, KIND)
        eventually(lambda: held_back in runs)
        assert value(admin, "select max(claimed_at) - min(claimed_at) >= '2 s' from mdm.aa_job")
        admin.execute(
            "create or replace function public.refuse() returns trigger language plpgsql as 'begin return new; end'"
        )
        eventually(lambda: statuses(admin).keys() == {"done"} and served.pool.ready)
    assert len(runs) == statuses(admin)["done"]
    assert len(said(lines, "claims_stopped")) == 1
    assert len(said(lines, "claims_resumed")) == 1


def test_runner_is_ready_again_after_a_time_without_refusals(dsn, admin, lines, monkeypatch):
    admin.execute(REFUSE.format(RAISE, "true"))
    enqueue_many(admin, KIND, 3)
    with serving(dsn, {KIND: lambda job, ctx: None}) as served:
        eventually(lambda: said(lines, "claims_stopped"))
        monkeypatch.setattr("jobrunner.worker.faults.refusals.MEMORY_SECONDS", 0)
        eventually(lambda: said(lines, "claims_resumed") and served.pool.ready)


@pytest.mark.parametrize("way", ["plain", "write"])
def test_outcomes_that_wait_for_a_lock_slow_nothing(dsn, admin, lines, way):
    admin.execute("select pg_advisory_lock(7); create sequence public.tries; grant all on public.tries to public")
    admin.execute(REFUSE.format("perform nextval('public.tries'); perform pg_advisory_xact_lock(7)", "true"))
    enqueue_many(admin, KIND, 3)
    with serving(dsn, {KIND: lambda job, ctx: WAYS[way](ctx)}, concurrency=4) as served:
        eventually(lambda: value(admin, "select last_value from public.tries") > 6)
        assert served.pool.ready
        admin.execute("select pg_advisory_unlock(7)")
        eventually(lambda: statuses(admin) == {"done": 3})
    assert not said(lines, "claims_stopped")


def test_drain_ends_although_every_outcome_is_refused(dsn, admin, short_pauses, monkeypatch):
    monkeypatch.setattr("jobrunner.execution.completion_retry.COMPLETER_SECONDS", 0)
    admin.execute(REFUSE.format(RAISE, "true"))
    enqueue_many(admin, KIND, 30)
    make_kind(admin, KIND, base_delay="1h", max_delay="1h")
    assert drain(dsn, {KIND: lambda job, ctx: None}).failed == 30


def test_several_refused_jobs_do_not_stop_the_others(dsn, admin, lines):
    bad = [enqueue(admin, KIND) for _ in range(5)]
    admin.execute(REFUSE.format(RAISE, f"new.object_id in {tuple(map(str, bad))}"))
    with serving(dsn, {KIND: lambda job, ctx: None}) as served:
        eventually(lambda: len(said(lines, "end_refused")) == 5)
        good = enqueue(admin, KIND)
        eventually(lambda: status(admin, good) == "done")
        eventually(lambda: served.tally.done == 1 and served.pool.ready)
        retries = [(report, report.due_at) for report in served.pool._completer._retries.values()]
        eventually(lambda: all(report.due_at > due_at for report, due_at in retries))
        assert served.pool.ready


def test_backlog_of_a_refused_kind_does_not_stop_another(dsn, admin, short_pauses):
    make_kind(admin, "other")
    enqueue_many(admin, KIND, BACKLOG)
    admin.execute(REFUSE.format(RAISE, f"new.payload ->> 'job_kind' = '{KIND}'"))
    good = enqueue(admin, "other")
    with serving(dsn, dict.fromkeys([KIND, "other"], lambda job, ctx: None), concurrency=4):
        eventually(lambda: status(admin, good) == "done")


def test_backlogs_of_refused_tenants_do_not_stop_another(dsn, admin, short_pauses, lines):
    for _ in range(2):
        backlog = [KIND, make_tenant(admin), BACKLOG]
        admin.execute("select mdm.enqueue_job(%s, p_tenant_id => %s) from generate_series(1, %s)", backlog)
    good = enqueue(admin, KIND, tenant_id=make_tenant(admin))
    admin.execute(REFUSE.format(RAISE, f"new.object_id <> '{good}'"))

    def handler(job, ctx):
        if job.id > good - 2 * BACKLOG + 2:  # do not outrun the first three refusals
            eventually(lambda: len(said(lines, "end_refused")) >= 3)

    with serving(dsn, {KIND: handler}, concurrency=4):
        eventually(lambda: status(admin, good) == "done")
