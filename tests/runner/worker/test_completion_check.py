"""A runner that can finish no job stops claiming. Jobs that are refused for reasons of their own stop nothing."""

import pytest

from factories.jobs import KIND, enqueue, enqueue_many, make_kind, make_tenant, status, statuses
from jobrunner.worker.claim import completion_check
from runnerkit import eventually, said, serving

pytestmark = pytest.mark.slow

REFUSE = """
    create function public.refuse() returns trigger language plpgsql as $$ begin {}; return new; end $$;
    create trigger refuse before insert on mdm.aa_audit_log for each row
      when (new.action::text = 'job_done' and {}) execute function public.refuse()
"""
RAISE = "raise 'the audit is full'"
WAYS = {
    "plain": lambda ctx: None,
    "write": lambda ctx: ctx.write("select 1"),
    "connection": lambda ctx: ctx.connection(),
}


@pytest.fixture
def admin(connect, monkeypatch):
    monkeypatch.setattr(completion_check, "REPEAT_SECONDS", 0.05)
    monkeypatch.setattr("jobrunner.execution.completion_retry.TRANSACTION_SECONDS", 300)  # however slow this machine is
    return connect()


@pytest.mark.parametrize(
    ("way", "obstacle"), [*((way, RAISE) for way in WAYS), ("plain", "perform pg_advisory_xact_lock(7)")]
)
def test_claims_stop_until_a_job_can_be_finished(dsn, admin, lines, way, obstacle):
    runs = []

    def handler(job, ctx):
        runs.append(job.id)
        WAYS[way](ctx)

    admin.execute("select pg_advisory_lock(7)")
    admin.execute(REFUSE.format(obstacle, "true"))
    enqueue_many(admin, KIND, 3)
    with serving(dsn, {KIND: handler}, concurrency=4) as served:
        eventually(lambda: served.tally.refusals.several)
        if obstacle == RAISE:
            eventually(lambda: not served.pool.ready)
        eventually(lambda: enqueue(admin, KIND) and said(lines, "claims_stopped") and not served.pool.ready)
        held_back = enqueue(admin, KIND)
        repeat_at = served.pool.fetcher.completion_check._repeat_at
        eventually(lambda: served.pool.fetcher.completion_check._repeat_at > repeat_at)
        assert status(admin, held_back) == "pending"
        admin.execute(
            "create or replace function public.refuse() returns trigger language plpgsql as 'begin return new; end'"
        )
        eventually(lambda: statuses(admin).keys() == {"done"} and served.pool.ready)
    assert len(runs) == statuses(admin)["done"]
    assert said(lines, "claims_resumed")


def test_several_refused_jobs_do_not_stop_the_others(dsn, admin, lines):
    bad = [enqueue(admin, KIND) for _ in range(5)]
    admin.execute(REFUSE.format(RAISE, f"new.object_id in {tuple(map(str, bad))}"))
    with serving(dsn, {KIND: lambda job, ctx: None}) as served:
        eventually(lambda: len(said(lines, "end_refused")) == 5)
        good = enqueue(admin, KIND)
        eventually(lambda: status(admin, good) == "done")
        assert not said(lines, "claims_stopped")
        eventually(lambda: served.tally.done == 1 and served.pool.ready)
        retries = [(report, report.due_at) for report in served.pool._completer._retries.values()]
        eventually(lambda: all(report.due_at > due_at for report, due_at in retries))
        assert served.pool.ready


def test_backlog_of_a_refused_kind_does_not_stop_another(dsn, admin):
    make_kind(admin, "other")
    enqueue_many(admin, KIND, 2 * completion_check.CLAIM_SIZE)
    admin.execute(REFUSE.format(RAISE, f"new.payload ->> 'job_kind' = '{KIND}'"))
    good = enqueue(admin, "other")
    with serving(dsn, dict.fromkeys([KIND, "other"], lambda job, ctx: None), concurrency=4):
        eventually(lambda: status(admin, good) == "done")


def test_backlogs_of_refused_tenants_do_not_stop_another(dsn, admin, lines):
    for _ in range(2):
        backlog = [KIND, make_tenant(admin), 2 * completion_check.CLAIM_SIZE]
        admin.execute("select mdm.enqueue_job(%s, p_tenant_id => %s) from generate_series(1, %s)", backlog)
    good = enqueue(admin, KIND, tenant_id=make_tenant(admin))
    admin.execute(REFUSE.format(RAISE, f"new.object_id <> '{good}'"))

    def handler(job, ctx):
        if job.id > good - 4 * completion_check.CLAIM_SIZE + 2:  # do not outrun the first three refusals
            eventually(lambda: len(said(lines, "end_refused")) >= 3)

    with serving(dsn, {KIND: handler}, concurrency=4):
        eventually(lambda: status(admin, good) == "done")
