"""How an application uses `Jobs`. Type checkers must refuse the lines that end with `# wrong`, and no others.

mypy may not notice a missing argument (`# missing`): it takes the first parameter for `ctx`, whatever its type is.
ty may not notice that either, nor an unknown option (`# unknown`).
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, assert_type

import psycopg
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
from sqlalchemy.orm import Session

from jobrunner import AsyncContext, BulkContext, Context, Job, Jobs, JobStatus, ScheduleStatus, Signal
from jobrunner.testing import FakeContext

jobs = Jobs()


@jobs.handler
def ship_order(order_id: int, note: str = "") -> str:
    return f"{order_id}{note}"


@jobs.handler("call", max_attempts=5, base_delay="10s", timeout="5m")
async def call_partner(job: Job, ctx: Context, url: str) -> None:
    ctx.logger.info("%s %s", job.id, url)


@jobs.handler(timeout="1h")
def report(ctx: Context, month: datetime) -> None:
    ctx.raise_if_cancelled()


@jobs.handler
def move(source, target):  # type: ignore[no-untyped-def]
    return None


@jobs.handler
def old(job: Job, ctx: Context) -> None:
    ctx.logger.info("%s", job.payload)


@jobs.handler
def weigh(job: Job, parcel_id: int) -> int:
    return job.attempts + parcel_id


async def enqueue_for_handler_without_ctx(session: Session, connection: AsyncConnection) -> None:
    assert_type(weigh.enqueue(session, 7), int)
    await weigh.options(key="7").enqueue(connection, parcel_id=7)
    weigh.run(parcel_id=7)
    weigh.new(parcel_id=7)
    weigh.new(parcel_id="7")  # wrong


@dataclass
class Visit:
    page: str
    seconds: int = 0


@jobs.bulk(Visit, size=100, wait="1s", max_attempts=3)
def record_visits(ctx: BulkContext, visits: list[Visit]) -> None:
    ctx.fail(visits[0], ValueError(ctx.job(visits[0]).id))


@jobs.bulk(Visit)
async def rate_visits(visits: list[Visit]) -> list[int]:
    return [visit.seconds for visit in visits]


def count_pages(pages: list[str]) -> None:
    return None


async def enqueue_in_bulk(session: Session, connection: AsyncConnection) -> None:
    assert_type(record_visits.enqueue(session, page="/"), int)
    assert_type(await record_visits.options(key="home").enqueue(connection, page="/", seconds=3), int)
    assert_type(await rate_visits([Visit("/")]), list[int])
    jobs.enqueue_many(session, [rate_visits.new(page="/")])
    record_visits.enqueue(session, page=7)  # wrong
    record_visits.enqueue(session, page="/", colour="red")  # wrong
    await rate_visits(["/"])  # wrong
    jobs.bulk(Visit)(count_pages)  # wrong
    jobs.bulk(Visit, size="many")  # wrong


def enqueue(session: Session, connection: psycopg.Connection[Any], anything: Any, job: Job, ctx: Context) -> None:
    assert_type(ship_order(7), str)
    assert_type(ship_order.enqueue(session, order_id=7), int)
    assert_type(ship_order.options(key="order-7", at=datetime.now(UTC)).enqueue(connection, 7, note="red"), int)
    ship_order.enqueue(anything, order_id=7)
    move.enqueue(session, source="a", target="b")
    old.enqueue(session)
    assert_type(old(job, ctx), None)
    call_partner.enqueue(connection, url="https://partner.example")
    report.enqueue(session, month=datetime.now(UTC))
    assert_type(jobs.enqueue_many(session, [ship_order.new(order_id=7), call_partner.new(url="")]), list[int])
    assert_type(ship_order.enqueue(order_id=7), int)
    assert_type(jobs.status(session, 7), JobStatus | None)
    assert_type(jobs.cancel(7, reason="withdrawn"), bool)
    jobs.handler(queue="mail", retry_on=(OSError,))
    ship_order.enqueue(order_id="7")  # wrong
    ship_order.enqueue(session)  # missing
    ship_order.enqueue(session, order_id="7")  # wrong
    ship_order.enqueue(session, order_id=7, colour="red")  # wrong
    ship_order.new(colour="red")  # wrong
    call_partner.enqueue(connection, url=7)  # wrong
    report.enqueue(connection)  # missing
    ship_order.options(priority="high")  # wrong
    jobs.handler(max_attempts="many")  # wrong
    jobs.handler(retries=5)  # unknown


async def enqueue_async(
    session: AsyncSession,
    connection: AsyncConnection,
    own: psycopg.AsyncConnection[Any],
) -> None:
    assert_type(await ship_order.enqueue(session, order_id=7), int)
    assert_type(await ship_order.enqueue(connection, order_id=7), int)
    assert_type(await ship_order.aenqueue(order_id=7), int)
    assert_type(await jobs.cancel(session, 7), bool)
    await ship_order.enqueue(own, order_id=7)
    assert_type(await jobs.enqueue_many(session, []), list[int])
    ship_order.enqueue(session, order_id=7) + 1  # wrong
    ship_order.enqueue(session, order_id=7)  # wrong


@jobs.handler
def workflow(ctx: Context) -> None:
    assert_type(ctx.wait("one", ship_order.new(7)), Any)
    assert_type(ctx.wait("one", ship_order.new(7), returns=Visit), Visit)
    assert_type(ctx.wait("one", Signal("go", own=True), returns=list[int]), list[int])
    assert_type(ctx.wait("all", [ship_order.new(7)], until="failure", returns=Visit), list[Visit])
    assert_type(ctx.wait("any", [Signal("go"), timedelta(1)], until="first", returns=Visit), tuple[int, Visit | None])
    assert_type(ctx.wait("any", [ship_order.new(7), Signal("go")], until="first"), tuple[int, Any])
    assert_type(ctx.step("visit", dict, returns=Visit), Visit)
    ctx.wait("mixed", [ship_order.new(7), Signal("go")], timeout="1d")
    ctx.sleep("nap", datetime.now(UTC))
    ctx.wait("all", [Signal("go")], until="last")  # wrong
    print(ctx.wait("one", ship_order.new(7), returns=Visit).colour)  # wrong


@jobs.handler
async def workflow_async(ctx: AsyncContext, order_id: int) -> None:
    assert_type(await ctx.wait("one", ship_order.new(7), returns=Visit), Visit)
    assert_type(await ctx.wait("all", [ship_order.new(7)], returns=Visit), list[Visit])
    assert_type(await ctx.step("visit", dict, returns=Visit), Visit)
    ctx.continue_with(workflow_async.new(order_id=8))
    workflow_async.new(order_id="8")  # wrong
    ctx.wait("approval", Signal("go"))  # wrong
    ctx.step("charge", print)  # wrong
    await ctx.take_token()
    ctx.take_token()  # wrong


def write(ctx: Context, bulk_ctx: BulkContext, order_id: int) -> None:
    ctx.write(t"insert into parcel values ({order_id})")
    ctx.write("insert into parcel values (%s)", [order_id])
    bulk_ctx.write(t"insert into parcel values ({order_id})")
    report(FakeContext(), datetime.now(UTC))
    ctx.write(order_id)  # wrong


class Unannotated:
    def close(self):  # type: ignore[no-untyped-def]
        return None


async def finish(
    ctx: Context,
    async_ctx: AsyncContext,
    session: Session,
    async_session: AsyncSession,
    own: psycopg.AsyncConnection[tuple[int]],
    anything: Any,
    unknown: object,
) -> None:
    await ctx.finish(async_session, 7)
    await async_ctx.finish(own, result=7)
    await async_ctx.finish(anything)
    await async_ctx.finish(unknown)
    async_ctx.finish(session)
    async_ctx.finish(anything)
    async_ctx.finish(Unannotated())
    ctx.finish(async_session)  # wrong
    async_ctx.finish(async_session)  # wrong
    async_ctx.finish(own, 7)  # wrong


class OwnContext(Context):
    def finish(self, session: object, result: object = None) -> None:
        return None


async def schedules(session: Session, async_session: AsyncSession, tenant: str) -> None:
    job = ship_order.options(tenant_id=tenant, lock_key="order:7").new(order_id=7)
    assert_type(jobs.create_tenant(session, tenant, name="Acme"), bool)
    assert_type(await jobs.create_tenant(async_session, tenant), bool)
    assert_type(jobs.schedules.set(session, "weekly", "@weekly", job, timezone="Europe/Berlin"), ScheduleStatus)
    assert_type(await jobs.schedules.set(async_session, "often", timedelta(hours=1), job), ScheduleStatus)
    assert_type(jobs.schedules.set("weekly", "@weekly", job, min_interval="1h"), ScheduleStatus)
    assert_type(await jobs.schedules.get(async_session, "weekly", tenant_id=tenant), ScheduleStatus | None)
    assert_type(await jobs.schedules.list(async_session, tenant_id=tenant), list[ScheduleStatus])
    assert_type(jobs.schedules.list(), list[ScheduleStatus])
    assert_type(await jobs.schedules.pause(async_session, "weekly"), bool)
    assert_type(await jobs.schedules.run(async_session, "weekly", tenant_id=tenant), int | None)
    assert_type(jobs.schedules.run("weekly"), int | None)
    assert_type(jobs.schedules.resume(session, "weekly"), bool)
    assert_type(jobs.schedules.drop("weekly", tenant_id=tenant), bool)
    assert_type(await jobs.schedules.preview(async_session, "@daily", count=3), list[datetime])
    jobs.schedules.set(session, "weekly", "@weekly", ship_order.new(order_id="7"))  # wrong
    jobs.schedules.set(session, "weekly", "@weekly", ship_order)  # wrong
    jobs.schedules.set(session, "weekly", "@weekly", job, missed="never")  # wrong
    jobs.schedules.preview(session, "@daily", zone="UTC")  # unknown
    jobs.create_tenant(session, 7)  # wrong


async def customers(session: Session, async_session: AsyncSession, tenant: str) -> None:
    assert_type(jobs.find(session, tenant_id=tenant, kind=ship_order, status="dead"), list[JobStatus])
    assert_type(await jobs.find(async_session, ids=[7], tenant_id=None), list[JobStatus])
    assert_type(jobs.retry(7, tenant_id=tenant), bool)
    assert_type(await jobs.retry(async_session, 7), bool)
    assert_type(jobs.rename_tenant(tenant, name="Acme"), bool)
    assert_type(await jobs.purge_tenant(async_session, tenant, reason="closed"), int)
    await jobs.set_tenant_limit(async_session, tenant, ship_order, max_running=None)
    jobs.status(session, 7, tenant_id=7)  # wrong
    jobs.purge_tenant(session, tenant)  # wrong
