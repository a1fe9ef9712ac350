"""An application starts an extra run of one of its schedules."""

import asyncio
from uuid import uuid4

import pytest

from drivers import ASYNC, SYNC
from factories.jobs import call, job, make_kind, make_tenant, refused, rows, value
from factories.schedules import YEARLY
from installed import bind_to_tenant
from jobrunner import Jobs
from jobrunner.client.default import awaited
from jobrunner.testing import eager, run_due

jobs = Jobs()
schedules = jobs.schedules


@jobs.handler
def sync(page: int = 1):
    return f"page {page}"


@jobs.handler
def sync_in_pages(ctx, page: int = 1):
    if page == 1:
        ctx.continue_with(sync.new(page=2))


@jobs.handler
def sync_shop(ctx):
    ctx.wait("pages", [sync.new(page) for page in range(3)])


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, "sync")
    make_kind(conn, "sync_in_pages")
    make_kind(conn, "sync_shop")


@pytest.fixture
def app(web, grant):
    grant("run_app_schedule")
    return web


def job_ids(conn):
    return value(conn, "select array(select id from mdm.aa_job order by id)")


def fire(conn):
    conn.execute("update mdm.aa_job_schedule set next_at = '2026-01-01Z', due_at = '2026-01-01Z'")
    return call(conn, "run_schedules")[0]["jobs"]


def test_run_has_the_options_of_the_schedule_and_leaves_its_next_time(conn, app, tenant):
    options = {"lock_key": "shop:7", "priority": 5, "max_attempts": 2, "context": {"by": "Ada"}}
    made = schedules.set(app, "sync", YEARLY, sync.options(tenant_id=tenant, **options).new(3))
    job_id = schedules.run(app, "sync", tenant_id=tenant)
    expected = {**options, "tenant_id": tenant, "payload": {"page": 3}}
    assert {name: job(conn, job_id)[name] for name in expected} == expected
    after = schedules.get(app, "sync", tenant_id=tenant)
    assert after.next_at == made.next_at
    assert after.last_job_id == job_id
    audited = rows(conn, "select tenant_id, session_role from mdm.aa_audit_log where payload ? 'run_now'")
    assert audited == [{"tenant_id": tenant, "session_role": "test_mdm_producer"}]


def test_each_call_starts_a_run_if_they_may_overlap(conn, app):
    schedules.set(app, "sync", YEARLY, sync.new())
    started = [schedules.run(app, "sync"), schedules.run(app, "sync")]
    assert job_ids(conn) == started


def test_run_and_scheduled_run_do_not_overlap_in_either_order(conn, app):
    schedules.set(app, "sync", "@daily", sync.new(), overlap=False)
    by_hand = schedules.run(app, "sync")
    assert fire(conn) == 0
    run_due(conn, jobs)
    assert fire(conn) == 1
    scheduled = schedules.run(app, "sync")
    assert job_ids(conn) == [by_hand, scheduled]
    run_due(conn, jobs)
    assert schedules.run(app, "sync") > scheduled


def test_open_run_is_the_job_in_which_a_workflow_has_continued(conn, app):
    schedules.set(app, "sync", "@daily", sync_in_pages.new(), overlap=False)
    first = schedules.run(app, "sync")
    run_due(conn, {"sync_in_pages": jobs["sync_in_pages"]})
    successor = schedules.run(app, "sync")
    assert job(conn, first)["status"] == "done"
    assert job_ids(conn) == [first, successor]


def test_paused_schedule_runs_and_stays_paused(conn, app):
    schedules.set(app, "sync", "@daily", sync.new())
    schedules.pause(app, "sync")
    assert job(conn, schedules.run(app, "sync"))["status"] == "pending"
    assert schedules.get(app, "sync").paused


def test_rollback_takes_the_run_back(conn, app):
    schedules.set(app, "sync", "@daily", sync.new(), overlap=False)
    with app.transaction(force_rollback=True):
        assert schedules.run(app, "sync") is not None
    assert job_ids(conn) == []
    assert fire(conn) == 1


async def connect_and_click_twice(transaction):
    await awaited(schedules.set(transaction, "sync", "@daily", sync.new(), overlap=False))
    return [await awaited(schedules.run(transaction, name)) for name in ("unknown", "\x00", "sync", "sync")]


@pytest.mark.parametrize("opened", SYNC + ASYNC, ids=lambda opened: opened.__name__)
def test_every_driver_keeps_its_transaction_through_a_missing_or_busy_schedule(conn, dsn, app, opened):
    async def use_async():
        async with opened(dsn) as transaction:
            return await connect_and_click_twice(transaction)

    if opened in ASYNC:
        answers = asyncio.run(use_async())
    else:
        with opened(dsn) as transaction, pytest.raises(StopIteration) as stop:
            connect_and_click_twice(transaction).send(None)
        answers = stop.value.value
    [job_id] = job_ids(conn)
    assert answers == [None, None, job_id, job_id]


def test_grant_for_the_other_calls_is_not_enough(web):
    schedules.set(web, "sync", "@daily", sync.new())
    with pytest.raises(PermissionError, match=r"grant execute on function mdm\.run_app_schedule to LOGIN"):
        schedules.run(web, "sync")


def test_other_schedules_are_neither_run_nor_locked(conn, app, tenant):
    for owner in (tenant, None):
        call(conn, "set_schedule", name="billing", cron="@daily", job_kind="sync", tenant_id=owner)
    schedules.set(app, "sync", "@daily", sync.options(tenant_id=tenant).new())
    with app.transaction():
        for name, owner in (("billing", tenant), ("billing", None), ("sync", None), ("sync", uuid4())):
            assert schedules.run(app, name, tenant_id=owner) is None
        assert len(rows(conn, "select id from mdm.aa_job_schedule for no key update skip locked")) == 3
    assert job_ids(conn) == []


def test_bound_login_runs_only_the_schedules_of_its_tenants(conn, app, tenant):
    other = make_tenant(conn)
    for each in (tenant, other, None):
        schedules.set(app, "sync", "@daily", sync.options(tenant_id=each).new())
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    assert schedules.run(app, "sync", tenant_id=other) is None
    assert schedules.run(app, "sync") is None
    job_id = schedules.run(app, "sync", tenant_id=tenant)
    assert job_ids(conn) == [job_id]


def test_disabled_kind_is_refused_as_in_an_enqueue(conn, app):
    schedules.set(app, "sync", "@daily", sync.new())
    make_kind(conn, "sync", enabled=False)
    with refused("MJ003", match="disabled"):
        schedules.run(app, "sync")


def test_eager_mode_runs_the_job_of_a_schedule_that_was_set_before(conn):
    schedules.set(conn, "sync", "@daily", sync.new(3))
    with eager():
        assert schedules.run(conn, "unknown") is None
        assert jobs.status(conn, schedules.run(conn, "sync")).result == "page 3"


def test_default_connection_can_be_left_out(conn, app):
    schedules.set(app, "sync", "@daily", sync.new())
    job_id = Jobs(connection=lambda: app).schedules.run("sync")
    assert job_ids(conn) == [job_id]


def test_retried_sync_does_not_repeat_the_work_of_the_next(conn, app, grant):
    grant("retry_job")
    grant("cancel_job")
    schedules.set(app, "sync", "1h", sync_shop.new(), overlap=False)
    cancelled = schedules.run(app, "sync")
    run_due(conn, {"sync_shop": jobs["sync_shop"]})
    assert jobs.cancel(app, cancelled)
    schedules.run(app, "sync")
    assert not jobs.retry(app, cancelled)
    run_due(conn, jobs)
    assert value(conn, "select count(*) from mdm.aa_job where job_kind = 'sync' and status = 'done'") == 3
