"""An application changes a customer's plan and name, and closes the account."""

import asyncio
from uuid import uuid4

import pytest

from drivers import ASYNC, SYNC
from factories.jobs import (
    KIND,
    actions,
    audit,
    call,
    claim,
    enqueue,
    finish,
    make_job,
    make_kind,
    make_tenant,
    name_of,
    refused,
    snapshot,
    statuses,
    violations,
)
from factories.waits import start_parent, wait
from installed import bind_to_tenant
from jobrunner import Jobs
from jobrunner.client.default import awaited

jobs = Jobs()
provider = jobs.limit("provider")
CALLS = {
    "get_jobs": lambda by, tenant: jobs.find(by, tenant_id=tenant),
    "cancel_job": lambda by, tenant: jobs.cancel(by, 1, tenant_id=tenant),
    "retry_job": lambda by, tenant: jobs.retry(by, 1),
    "set_tenant_limit": lambda by, tenant: jobs.set_tenant_limit(by, tenant, KIND, max_running=1),
    "rename_tenant": lambda by, tenant: jobs.rename_tenant(by, tenant, "Acme"),
    "cancel_and_purge_tenant": lambda by, tenant: jobs.purge_tenant(by, tenant, reason="closed"),
}


@jobs.handler
def export():
    """Nothing."""


def overrides(conn):
    return conn.execute("select job_kind, max_running, rps, burst from mdm.tenant_limits()").fetchall()


@pytest.mark.parametrize("opened", SYNC + ASYNC, ids=lambda opened: opened.__name__)
def test_every_driver_makes_the_calls_in_its_transaction(conn, dsn, service, tenant, opened, monkeypatch):
    monkeypatch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")  # one coroutine serves all drivers
    parent = start_parent(conn, tenant_id=tenant)
    wait(conn, parent, {"job_kind": KIND})
    before = snapshot(conn)

    async def use(by):
        job = await awaited(jobs.status(by, parent["id"], tenant_id=tenant))
        assert job.waiting.children == 1
        assert await awaited(jobs.find(by, tenant_id=tenant, kind="parent")) == [job]
        assert await awaited(jobs.find(by, ids=[])) == []
        for act in (jobs.cancel, jobs.retry):
            assert await awaited(act(by, job.job_id, tenant_id=None)) is False
            assert await awaited(act(by, job.job_id, tenant_id=tenant)) is True
        assert await awaited(jobs.set_tenant_limit(by, tenant, KIND, max_rate="30/m", burst=4)) is None
        assert await awaited(jobs.rename_tenant(by, tenant, "100% O'Neil")) is True
        assert await awaited(jobs.purge_tenant(by, tenant, reason="closed")) == 2
        assert snapshot(conn) == before

    async def use_async():
        async with opened(dsn) as transaction:
            await use(transaction)

    if opened in ASYNC:
        asyncio.run(use_async())
    else:
        with opened(dsn) as transaction:
            asyncio.run(use(transaction))
    assert statuses(conn) == {}
    assert name_of(conn, tenant) == "100% O'Neil"
    assert overrides(conn) == [(KIND, None, 0.5, 4)]


@pytest.mark.parametrize("function", CALLS)
def test_each_call_needs_its_own_grant_and_names_it(web, grant, tenant, function):
    grant(function)
    CALLS[function](web, tenant)
    for other in CALLS.keys() - {function}:
        with pytest.raises(PermissionError, match=f"grant execute on function mdm.{other} to LOGIN;"):
            CALLS[other](web, tenant)


def test_calls_use_the_default_connection(conn, service, tenant):
    own = Jobs(connection=lambda: service)
    job_id = make_job(conn, "dlq", tenant_id=tenant)["id"]
    assert own.retry(job_id, tenant_id=tenant)
    assert len(own.find(tenant_id=tenant)) == 1
    own.set_tenant_limit(tenant, KIND, max_running=0)
    assert claim(conn) == []
    assert own.rename_tenant(tenant, name="Acme")
    assert own.rename_tenant(tenant, "")
    assert own.purge_tenant(tenant, reason="closed") == 1


@pytest.mark.parametrize(("target", "name"), [(export, "export"), (provider, "provider")])
def test_override_is_enforced_and_removed(conn, service, tenant, target, name):
    call(conn, "set_shared_limit", name="provider", settings={})
    make_kind(conn, "export", shared_limit="provider")
    for _ in range(3):
        enqueue(conn, "export", tenant_id=tenant)
    jobs.set_tenant_limit(service, tenant, target, max_running=2)
    assert audit(conn, name)[-1]["session_role"] == "test_mdm_producer"
    assert len(claim(conn, "export", limit=3)) == 2
    jobs.set_tenant_limit(service, tenant, target, max_rate="5/s", burst=9)
    assert overrides(conn) == [(name, 2, 5, 9)]
    jobs.set_tenant_limit(service, tenant, target, max_running=None, max_rate=None)
    assert overrides(conn) == []


def test_bad_argument_leaves_the_transaction_usable(service, tenant):
    with service.transaction():
        for settings in ({"max_running": -1}, {"max_running": True}, {"max_rate": 5}, {"burst": 3}):
            with pytest.raises(ValueError, match=r"max_running|rate"):
                jobs.set_tenant_limit(service, tenant, KIND, **settings)
        with pytest.raises(TypeError, match="needs max_running or max_rate"):
            jobs.set_tenant_limit(service, tenant, KIND)
        with pytest.raises(TypeError, match="name must be a string"):
            jobs.rename_tenant(service, tenant)
        with pytest.raises(ValueError, match="reason is empty"):
            jobs.purge_tenant(service, tenant, reason=" ")
        for function in ("set_tenant_limit", "rename_tenant", "cancel_and_purge_tenant"):
            with pytest.raises(ValueError, match="tenant_id must be a UUID, got None"):
                CALLS[function](service, None)
        assert jobs.rename_tenant(service, uuid4(), "Acme") is False


def test_renaming_is_audited_without_the_names(conn, service, tenant):
    for name in ("Ada Lovelace", ""):
        jobs.rename_tenant(service, tenant, name)
        assert name_of(conn, tenant) == name
    assert [row["payload"] for row in audit(conn, tenant)] == [{"name": "[changed]"}, {"name": "[removed]"}]


def test_bound_login_changes_only_its_own_tenant_and_no_limit(conn, service, tenant):
    other = make_tenant(conn)
    for each in (tenant, other):
        make_job(conn, "running", tenant_id=each)
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    for function in ("rename_tenant", "cancel_and_purge_tenant"):
        with refused("MJ007", match="not bound to tenant"):
            CALLS[function](service, other)
        assert CALLS[function](service, tenant)
    with refused("MJ007"):
        CALLS["set_tenant_limit"](service, tenant)
    assert statuses(conn) == {"running": 1}


def test_purge_cancels_running_jobs_and_leaves_no_reaction(conn, service, tenant):
    kind = make_kind(conn, "export", on_death=KIND, react_to_cancel=True)
    running = make_job(conn, "running", kind, tenant_id=tenant)
    for state in ("done", "dlq", "pending"):
        make_job(conn, state, kind, tenant_id=tenant)
    call(conn, "set_schedule", name="daily", cron="@daily", job_kind=kind, tenant_id=tenant)
    enqueue(conn)
    enqueue(conn, tenant_id=make_tenant(conn))
    assert jobs.purge_tenant(service, tenant, reason="closed") == 6  # with the reactions to a death and a cancellation
    assert statuses(conn) == {"pending": 2}
    assert actions(conn, running["id"])[-1] == "job_stop"
    assert audit(conn, tenant)[-1]["payload"]["schedules"] == 1
    with refused("MJ001"):
        finish(conn, running)
    assert violations(conn) == {}
    assert jobs.purge_tenant(service, tenant, reason="closed") == 0
