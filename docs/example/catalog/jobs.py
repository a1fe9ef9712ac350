"""The jobs. Each takes its customer from `job.tenant_id`, so no argument can lead it to another customer's data."""

import csv
import io
import os
from collections.abc import AsyncIterator
from typing import Any

import httpx
from jobrunner import AsyncContext, Job, Jobs, RateLimited
from sqlalchemy import func, select, update

from catalog.db import Account, Export, Product, Session, hold_account

# Customers take turns. Each can use at most four of the eight workers: three for the provider, and one for the rest.
jobs = Jobs(tenant_required=True, fair=True, shared_limit="customers", timeout="5m")
jobs.limit("customers", max_running_per_tenant=1)

# The provider allows each store 30 calls in any 10 seconds. The free plan makes at most 2 * 10 + 8, of all kinds.
provider = jobs.limit("provider", max_rate_per_tenant="2/s", burst_per_tenant=8, max_running_per_tenant=3)

# The lock key of all jobs that call the provider. Each tenant has its own keys.
STORE = "store"

client: httpx.AsyncClient


@jobs.lifespan
async def provider_client() -> AsyncIterator[None]:
    global client
    async with httpx.AsyncClient(base_url=os.environ["PROVIDER_URL"]) as client:
        yield


async def call_store(job: Job, method: str, path: str, body: object = None) -> Any:
    """Call the provider. Do so once per job, because the limit counts jobs."""
    response = await client.request(method, f"/stores/{job.tenant_id}{path}", json=body)
    if response.status_code == 429:  # the customer's other applications use the same allowance
        raise RateLimited(response.headers.get("Retry-After"), "the provider answered 429", per_tenant=True)
    return response.raise_for_status().json()


@jobs.handler(shared_limit=provider)
async def open_store(job: Job) -> None:
    async with Session() as session:
        account = await session.get_one(Account, job.tenant_id)
    await call_store(job, "PUT", "", {"name": account.name})


@jobs.handler(shared_limit=provider, max_running_per_lock_key=3)  # a store takes three calls at once
async def push_product(job: Job, sku: str) -> None:
    async with Session() as session:
        product = await session.get_one(Product, (job.tenant_id, sku))
    # A call that has timed out can still arrive late. The provider keeps the higher version.
    await call_store(job, "PUT", f"/products/{sku}", {"cents": product.cents, "version": product.version})


@jobs.handler(shared_limit=provider)  # runs alone on its lock key
async def pull_stock(job: Job, ctx: AsyncContext) -> None:
    listings = await call_store(job, "GET", "/products")
    async with Session.begin() as session:
        if not await session.scalar(hold_account.filter_by(id=job.tenant_id)):
            return
        for sku, listing in listings.items():
            await session.execute(
                update(Product).filter_by(account_id=job.tenant_id, sku=sku).values(stock=listing["stock"])
            )
        await ctx.finish(session)


@jobs.handler(max_attempts=3)
async def export_products(job: Job, ctx: AsyncContext) -> None:
    file = io.StringIO()
    writer = csv.writer(file)
    writer.writerow(["sku", "cents", "stock"])
    products = select(Product).filter_by(account_id=job.tenant_id).order_by(Product.sku)
    async with Session.begin() as session:
        total = await session.scalar(select(func.count()).select_from(products.subquery()))
        done = 0
        async for product in await session.stream_scalars(products.execution_options(yield_per=500)):
            writer.writerow([product.sku, product.cents, product.stock])
            done += 1
            ctx.progress(done, total)
        if not await session.scalar(hold_account.filter_by(id=job.tenant_id)):
            return
        session.add(Export(account_id=job.tenant_id, job_id=job.id, csv=file.getvalue()))
        await ctx.finish(session)  # one commit stores the file and completes the job
