"""A job that purges its own tenant either commits, or is dead at once with the remedy."""

from dataclasses import dataclass

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.pool import NullPool

from factories.jobs import enqueue, job, make_kind, make_tenant, status
from jobrunner import BulkContext, Jobs
from jobrunner.testing import run_due
from orms import ORMS, url_of
from runnerkit import drain

KIND = "close_account"
PURGE = "select mdm.cancel_and_purge_tenant(%s, 'closed')"
REMEDY = "has purged its own tenant, so it cannot commit: enqueue it without a tenant"


@pytest.fixture
def tenant(conn):
    make_kind(conn, KIND)
    make_kind(conn, "other")
    return make_tenant(conn)


def purge(connection, tenant):
    Jobs().purge_tenant(connection, tenant, reason="closed")


def on_the_connection(ctx, session, tenant):
    purge(ctx.connection(), tenant)


def with_a_result(ctx, session, tenant):
    purge(ctx.connection(), tenant)
    return "closed"


def in_a_write(ctx, session, tenant):
    ctx.write(PURGE, [tenant])


def before_a_wait(ctx, session, tenant):
    ctx.write(PURGE, [tenant])
    ctx.sleep("later", 0)


def before_a_successor(ctx, session, tenant):
    ctx.write(PURGE, [tenant])
    ctx.continue_with({"job_kind": "other"})


def in_the_last_chunk(ctx, session, tenant):
    with ctx.chunk() as chunk:
        purge(chunk.connection, tenant)
        chunk.finish()


def in_a_chunk(ctx, session, tenant):
    with ctx.chunk() as chunk:
        purge(chunk.connection, tenant)


def in_the_chunk_of_a_step(ctx, session, tenant):
    ctx.step("purge", lambda: in_a_chunk(ctx, session, tenant))


def before_an_own_commit(ctx, session, tenant):
    purge(ctx.connection(), tenant)
    ctx.connection().commit()


def before_finish(ctx, session, tenant):
    with session.transaction():
        purge(session, tenant)
        ctx.finish(session, "closed")


def after_finish(ctx, session, tenant):
    with session.transaction():
        ctx.finish(session)
        purge(session, tenant)


def without_finish(ctx, session, tenant):
    purge(session, tenant)


REFUSED = [
    on_the_connection,
    with_a_result,
    in_a_write,
    before_a_wait,
    before_a_successor,
    in_the_last_chunk,
    in_the_chunk_of_a_step,
    before_an_own_commit,
    before_finish,
]


@pytest.mark.quick(every=3)
@pytest.mark.parametrize("close", REFUSED)
def test_purge_that_cannot_commit_is_dead_at_once(conn, connect, dsn, tenant, close):
    job_id, other_id = (enqueue(conn, kind, tenant_id=tenant) for kind in (KIND, "other"))
    drain(dsn, {KIND: lambda _, ctx: close(ctx, connect(), tenant)})
    row = job(conn, job_id)
    assert (row["status"], row["attempts"], status(conn, other_id)) == ("dlq", 1, "pending")
    assert REMEDY in row["last_error"]


@pytest.mark.parametrize("opened", ORMS, ids=lambda opened: opened.__name__)
def test_error_of_an_orm_is_recognized(conn, dsn, tenant, opened):
    job_id = enqueue(conn, KIND, tenant_id=tenant)

    def handler(_, ctx):
        with opened(dsn) as (session, _):
            purge(session, tenant)
            ctx.finish(session)

    drain(dsn, {KIND: handler})
    assert status(conn, job_id) == "dlq"


def test_error_of_asyncpg_is_recognized(conn, dsn, tenant):
    job_id = enqueue(conn, KIND, tenant_id=tenant)

    async def handler(_, ctx):
        ctx.continue_with({"job_kind": "other"})
        engine = create_async_engine(url_of(dsn, "asyncpg"), poolclass=NullPool)
        async with AsyncSession(engine) as session, session.begin():
            await Jobs().purge_tenant(session, tenant, reason="closed")
            await ctx.finish(session)

    drain(dsn, {KIND: handler})
    assert status(conn, job_id) == "dlq"
    assert REMEDY in job(conn, job_id)["last_error"]


@pytest.mark.parametrize(
    ("close", "has_tenant"),
    [(after_finish, True), (without_finish, True), (in_a_chunk, True), (in_a_write, False), (before_finish, False)],
)
def test_purge_commits(conn, connect, dsn, tenant, close, has_tenant):
    job_id = enqueue(conn, KIND, tenant_id=tenant if has_tenant else None)
    other_id = enqueue(conn, "other", tenant_id=tenant)
    drain(dsn, {KIND: lambda _, ctx: close(ctx, connect(), tenant)})
    assert (status(conn, job_id), status(conn, other_id)) == ("gone" if has_tenant else "done", "gone")


@dataclass
class Item:
    purges: bool


@pytest.mark.parametrize("is_bulk", [False, True])
def test_job_that_shares_the_commit_is_not_blamed(conn, dsn, tenant, is_bulk):
    def single(ctx, purges: bool):
        ctx.write(PURGE if purges else "select %s", [tenant])

    def bulk(ctx: BulkContext, items: list[Item]):
        single(ctx, any(item.purges for item in items))

    jobs = Jobs()
    jobs.bulk(Item, name=KIND)(bulk) if is_bulk else jobs.handler(name=KIND)(single)
    ids = [enqueue(conn, KIND, {"purges": purges}, tenant_id=tenant) for purges in (False, True, False)]
    drain(dsn, jobs, concurrency=3)
    assert [status(conn, each) for each in ids] == ["done", "dlq", "done"]


def test_run_due_raises_with_the_remedy(conn, tenant):
    enqueue(conn, KIND, tenant_id=tenant)
    with pytest.raises(Exception, match=REMEDY), conn.transaction():
        run_due(conn, {KIND: lambda _, ctx: on_the_connection(ctx, None, tenant)})
