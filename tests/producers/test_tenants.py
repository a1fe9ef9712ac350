"""An application creates its tenants with `mdm_producer` and one grant."""

import asyncio
import pickle
from uuid import UUID, uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import Session

from drivers import ASYNC, SYNC, url
from factories.jobs import enqueue, job, make_job, make_kind, make_tenant, refused, rows, value
from installed import bind_to_tenant
from jobrunner import Jobs, ScheduleError, Signal, UncommittedJobWarning
from jobrunner.api.granted import GRANT
from runnerkit import drain
from servers.cluster import ROOT

jobs = Jobs()
TENANTS = "select id, name, metadata from mdm.aa_tenant"


@jobs.handler
def welcome():
    """Nothing."""


def test_tenant_is_created_with_its_first_job_or_not_at_all(conn, web):
    make_kind(conn, "welcome")
    tenant = uuid4()
    with web.transaction(force_rollback=True):
        assert jobs.create_tenant(web, tenant) is True
    assert rows(conn, TENANTS) == []
    with web.transaction():
        assert jobs.create_tenant(web, str(tenant), name="Acme") is True
        job_id = welcome.options(tenant_id=tenant).enqueue(web)
    assert rows(conn, TENANTS) == [{"id": tenant, "name": "Acme", "metadata": {}}]
    assert job(conn, job_id)["tenant_id"] == tenant


def test_existing_tenant_is_not_changed(conn, web):
    tenant = make_tenant(conn, "Acme", {"plan": "gold"})
    assert Jobs(connection=lambda: web).create_tenant(tenant, name="Other") is False
    assert rows(conn, TENANTS) == [{"id": tenant, "name": "Acme", "metadata": {"plan": "gold"}}]


def test_bound_login_creates_no_tenant_and_learns_of_none(conn, web, tenant):
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    for each in (uuid4(), tenant, make_tenant(conn)):
        with refused("MJ007", match="is bound to tenants, and may not create one"):
            jobs.create_tenant(web, each)
    assert len(rows(conn, TENANTS)) == 2


@pytest.mark.parametrize("has_tenant", [False, True])
@pytest.mark.parametrize("address", ["id", "whole key"])
def test_signal_with_no_tenant_reaches_only_a_job_without_one(conn, dsn, web, tenant, has_tenant, address):
    flows = Jobs()
    flows.handler(name="review")(lambda ctx: ctx.wait("answer", Signal("answer", own=True)))
    make_kind(conn, "review")
    job_id = enqueue(conn, "review", tenant_id=tenant if has_tenant else None)
    drain(dsn, flows)
    key, to = ("answer", job_id) if address == "id" else (f"job/{job_id}/answer", None)
    is_stored = jobs.signal(web, key, "of no tenant", to=to, tenant_id=None)
    assert is_stored == (to is None or not has_tenant)
    jobs.signal(web, key, "of any tenant", to=to)
    drain(dsn, flows)
    assert jobs.status(web, job_id).result == ("of any tenant" if has_tenant else "of no tenant")


def test_nil_uuid_is_no_tenant(web):
    with refused("MJ005", match="cannot be the ID of a tenant"):
        jobs.create_tenant(web, UUID(int=0))


@pytest.mark.parametrize("given", ["cus_123", 7, "", f"urn:uuid:{UUID(int=1)}", f"{{{UUID(int=1)}", f"{UUID(int=1)}\n"])
def test_id_that_is_no_uuid_is_refused_before_the_database_sees_it(web, given):
    calls = (
        lambda: jobs.create_tenant(web, given),
        lambda: welcome.options(tenant_id=given).enqueue(web),
        lambda: jobs.signal(web, "go", tenant_id=given),
        lambda: jobs.schedules.set(web, "daily", "@daily", welcome.options(tenant_id=given).new()),
        lambda: jobs.schedules.list(web, tenant_id=given),
        lambda: jobs.schedules.drop(web, "daily", tenant_id=given),
    )
    for each in calls:
        with pytest.raises(ValueError, match=r"tenant_id must be a UUID, got .*uuid\.uuid5"):
            each()


@pytest.mark.parametrize("name", ["Ac\x00me", "Ac\ud800me"], ids=ascii)
def test_name_that_cannot_be_stored_leaves_the_transaction_usable(web, name):
    with web.transaction():
        with pytest.raises(ValueError, match="name cannot contain the character"):
            jobs.create_tenant(web, uuid4(), name=name)
        assert jobs.create_tenant(web, uuid4(), name="Äcme 😀")


def test_missing_id_is_refused(web):
    with pytest.raises(ValueError, match="tenant_id must be a UUID, got None"):
        jobs.create_tenant(web, None)


def test_every_spelling_that_postgresql_reads_is_an_id(web):
    tenant = uuid4()
    in_fours = "-".join(tenant.hex[at : at + 4] for at in range(0, 32, 4))
    spellings = (tenant.hex, str(tenant).upper(), f"{{{tenant}}}", in_fours)
    assert [jobs.create_tenant(web, each) for each in spellings] == [True, False, False, False]


def test_without_the_grant_every_call_names_it(connect):
    producer = connect("mdm_producer")
    calls = (
        lambda: jobs.create_tenant(producer, uuid4()),
        lambda: jobs.schedules.set(producer, "daily", "@daily", welcome.new()),
        lambda: jobs.schedules.get(producer, "daily"),
        lambda: jobs.schedules.pause(producer, "daily"),
        lambda: jobs.schedules.preview(producer, "@daily"),
    )
    for each in calls:
        with pytest.raises(PermissionError, match=GRANT):
            each()


@pytest.mark.parametrize("opened", SYNC + ASYNC, ids=lambda opened: opened.__name__)
def test_every_driver_names_the_missing_grant(dsn, opened):
    async def create():
        async with opened(dsn) as transaction:
            await jobs.create_tenant(transaction, uuid4())

    with pytest.raises(PermissionError, match=GRANT):
        if opened in ASYNC:
            asyncio.run(create())
        else:
            with opened(dsn) as transaction:
                jobs.create_tenant(transaction, uuid4())


@pytest.mark.parametrize("page", ["tenants.md", "schedules.md"])
def test_guide_gives_the_grant_that_the_error_names(page):
    guide = " ".join((ROOT / "docs/write-jobs" / page).read_text().split())
    assert GRANT.removesuffix("LOGIN;") in guide


def test_grant_opens_no_table_and_no_function_of_operators(web):
    for statement in ("table mdm.aa_tenant", "table mdm.v_job_schedule", "select mdm.drop_schedule('nightly')"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            web.execute(statement)


def test_session_warns_of_a_forgotten_commit_only_if_it_has_lost_something(conn, dsn, web, tenant):
    make_kind(conn, "welcome")
    engine = sqlalchemy.create_engine(url(dsn), poolclass=sqlalchemy.pool.NullPool)
    with pytest.warns(UncommittedJobWarning, match="the tenant created here was lost"), Session(engine) as session:
        jobs.create_tenant(session, uuid4())
    with pytest.warns(UncommittedJobWarning, match="the schedule set here was lost"), Session(engine) as session:
        jobs.schedules.set(session, "daily", "@daily", welcome.new())
    with Session(engine) as session:
        assert not jobs.create_tenant(session, tenant)
        assert not jobs.schedules.drop(session, "daily")
        assert jobs.schedules.list(session) == []
        with pytest.raises(ScheduleError) as raised:
            jobs.schedules.set(session, "daily", "never", welcome.new())
    copy = pickle.loads(pickle.dumps(raised.value))
    assert (str(copy), copy.field) == (str(raised.value), "cron")
    assert value(conn, "select count(*) from mdm.aa_job_schedule") == 0


@pytest.mark.parametrize("state", ["pending", "running", "done", "dlq", "failed"])
def test_status_tells_dead_from_cancelled(conn, state):
    found = jobs.status(conn, make_job(conn, state)["id"])
    assert (found.dead, found.cancelled) == (state == "dlq", state == "failed")
