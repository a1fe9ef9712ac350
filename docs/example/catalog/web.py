"""The customers' API, and the dashboard for staff. A request's rows and jobs commit together, or not at all."""

import os
import secrets
from collections.abc import AsyncIterator
from typing import Annotated, Literal
from uuid import UUID, uuid4

from fastapi import Body, Depends, FastAPI, HTTPException, Path, Query, Response
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from jobrunner import JobStatus, ScheduleError
from jobrunner.web import dashboard
from sqlalchemy import delete, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncSession

from catalog.db import Account, Export, Product, Session, digest, hold_account
from catalog.jobs import STORE, export_products, jobs, open_store, provider, pull_stock, push_product
from catalog.staff import staff_name

app = FastAPI(title="Catalog")
app.mount(
    "/admin/jobs",
    dashboard(os.environ["DASHBOARD_DSN"], user=staff_name, changes=True, url=f"{os.environ['PUBLIC_URL']}/admin/jobs"),
)


async def transaction() -> AsyncIterator[AsyncSession]:
    async with Session.begin() as session:
        yield session


Db = Annotated[AsyncSession, Depends(transaction, scope="function")]  # commits before the response is sent
Bearer = Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]


def known(account_id: UUID | None) -> UUID:
    if account_id is None:
        raise HTTPException(401, "unknown token", {"WWW-Authenticate": "Bearer"})
    return account_id


async def current_tenant(session: Db, bearer: Bearer) -> UUID:
    return known(await session.scalar(hold_account.filter_by(token_hash=digest(bearer.credentials))))


Tenant = Annotated[UUID, Depends(current_tenant)]
JobId = Annotated[int, Path(gt=0, lt=2**63)]


@app.post("/accounts", status_code=201)
async def sign_up(session: Db, name: Annotated[str, Body(embed=True, pattern=r"^\w[\w .&'-]{0,79}$")]):
    tenant, token = uuid4(), secrets.token_urlsafe()
    session.add(Account(id=tenant, name=name, token_hash=digest(token)))
    await jobs.create_tenant(session, tenant, name=name)
    await open_store.options(tenant_id=tenant, lock_key=STORE).enqueue(session)
    return {"id": tenant, "token": token}


@app.put("/plan", status_code=204)
async def change_plan(session: Db, tenant: Tenant, plan: Annotated[Literal["free", "pro"], Body(embed=True)]) -> None:
    await session.execute(update(Account).filter_by(id=tenant).values(plan=plan))
    if plan == "pro":  # nearly all that the provider allows: 2.6 * 10 + 3
        await jobs.set_tenant_limit(session, tenant, provider, max_rate="2.6/s", burst=3)
    else:
        await jobs.set_tenant_limit(session, tenant, provider, max_rate=None)


@app.delete("/account", status_code=204)
async def close_account(session: Db, bearer: Bearer) -> None:
    # Our own rows first and the jobs last, as in the handlers. The reverse order would deadlock with them.
    account = delete(Account).filter_by(token_hash=digest(bearer.credentials)).returning(Account.id)
    tenant = known(await session.scalar(account))
    await jobs.rename_tenant(session, tenant, "")
    await jobs.set_tenant_limit(session, tenant, provider, max_rate=None)
    await jobs.purge_tenant(session, tenant, reason="account closed")


def summary(job: JobStatus):
    """What a customer may see. Errors are for staff."""
    return {"status": "failed" if job.dead else "cancelled" if job.cancelled else job.status, "progress": job.progress}


@app.get("/jobs")
async def list_jobs(session: Db, tenant: Tenant, before: Annotated[int | None, Query(gt=0, lt=2**63)] = None):
    page = await jobs.find(session, tenant_id=tenant, before=before, limit=20)
    return [{"id": job.job_id, "kind": job.job_kind} | summary(job) for job in page]


@app.post("/jobs/{job_id}/retry")
async def retry_job(session: Db, tenant: Tenant, job_id: JobId):
    return {"retried": await jobs.retry(session, job_id, tenant_id=tenant)}


@app.put("/products/{sku}", status_code=204)
async def save_product(
    session: Db,
    tenant: Tenant,
    sku: Annotated[str, Path(pattern=r"^[a-z0-9][a-z0-9-]{0,39}$")],
    cents: Annotated[int, Body(embed=True, ge=0, lt=2**31)],
) -> None:
    await session.execute(
        insert(Product)
        .values(account_id=tenant, sku=sku, cents=cents, version=1)
        .on_conflict_do_update(constraint="products_pkey", set_={"cents": cents, "version": Product.version + 1})
    )
    # Edits in quick succession make one job. Enqueue last, because the key stays locked until the commit.
    push = push_product.options(tenant_id=tenant, lock_key=STORE, key=sku, on_conflict="update", at="1s", max_wait="1m")
    await push.enqueue(session, sku)


@app.post("/exports", status_code=202)
async def start_export(session: Db, tenant: Tenant):
    export = export_products.options(tenant_id=tenant, key="export", on_conflict="ignore_while_unfinished")
    return {"id": await export.enqueue(session)}


@app.get("/exports/{job_id}")
async def show_export(session: Db, tenant: Tenant, job_id: JobId):
    job = await jobs.status(session, job_id, tenant_id=tenant)  # IDs are easy to guess
    if job is None or job.job_kind != export_products.job_kind:
        raise HTTPException(404, "no such export")
    return summary(job)


@app.get("/exports/{job_id}/csv")
async def download_export(session: Db, tenant: Tenant, job_id: JobId) -> Response:
    export = await session.get(Export, (tenant, job_id))
    if export is None:
        raise HTTPException(404, "no such export, or it is not ready")
    return Response(export.csv, media_type="text/csv")


@app.put("/schedule")
async def set_schedule(
    session: Db, tenant: Tenant, cron: Annotated[str, Body()], timezone: Annotated[str, Body()] = "UTC"
):
    job = pull_stock.options(tenant_id=tenant, lock_key=STORE).new()
    try:
        await jobs.schedules.set(session, "stock", cron, job, timezone=timezone)
    except ScheduleError as error:
        raise HTTPException(422, {"field": error.field, "message": str(error)}) from error
    return await show_schedule(session, tenant)


@app.get("/schedule")
async def show_schedule(session: Db, tenant: Tenant):
    schedule = await jobs.schedules.get(session, "stock", tenant_id=tenant)
    if schedule is None:
        raise HTTPException(404, "no schedule")
    return {"cron": schedule.cron, "timezone": schedule.timezone, "next_at": schedule.next_at}


@app.delete("/schedule", status_code=204)
async def drop_schedule(session: Db, tenant: Tenant) -> None:
    await jobs.schedules.drop(session, "stock", tenant_id=tenant)
