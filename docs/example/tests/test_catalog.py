import time

import pytest
from httpx import AsyncClient
from jobrunner.testing import run_due, run_schedule
from sqlalchemy.ext.asyncio import AsyncConnection

from catalog.jobs import jobs
from provider import stores

pytestmark = pytest.mark.anyio


async def sign_up(api: AsyncClient, name: str) -> str:
    """Create an account with one product, and send the next requests as that account. Return its ID."""
    account = (await api.post("/accounts", json={"name": name})).json()
    api.headers["Authorization"] = f"Bearer {account['token']}"
    await api.put("/products/tea", json={"cents": 450})
    return account["id"]


async def test_several_edits_make_one_call(api: AsyncClient, db: AsyncConnection) -> None:
    acme = await sign_up(api, "Acme")
    await api.put("/products/tea", json={"cents": 500})
    ran = await run_due(db, jobs, delayed=True)
    assert [job.job_kind for job in ran] == ["open_store", "push_product"]
    assert stores[acme].products["tea"]["cents"] == 500


async def test_refusal_holds_back_only_that_customer(api: AsyncClient, db: AsyncConnection) -> None:
    acme = await sign_up(api, "Acme")
    await api.put("/schedule", json={"cron": "@daily"})
    await run_schedule(db, "stock", tenant_id=acme)
    stores[acme].calls.extend([time.monotonic() + 600] * 30)
    globex = await sign_up(api, "Globex")

    ran = await run_due(db, jobs, raise_errors=False)
    assert [job.job_kind for job in ran if str(job.tenant_id) == acme] == ["open_store"]
    assert stores[acme].name == ""
    assert stores[globex].name == "Globex"


async def test_scheduled_stock_appears_in_the_export(api: AsyncClient, db: AsyncConnection) -> None:
    acme = await sign_up(api, "Acme")
    await run_due(db, jobs, delayed=True)
    await api.put("/schedule", json={"cron": "0 6 * * *", "timezone": "Europe/Berlin"})
    await run_schedule(db, "stock", tenant_id=acme)
    await run_due(db, jobs)

    export = f"/exports/{(await api.post('/exports')).json()['id']}"
    assert (await api.get(export)).json()["status"] == "pending"
    await run_due(db, jobs)
    assert (await api.get(export)).json() == {"status": "done", "progress": {"done": 1, "total": 1, "note": None}}
    assert (await api.get(f"{export}/csv")).text.splitlines() == ["sku,cents,stock", "tea,450,100"]


async def test_bad_schedule_names_its_field(api: AsyncClient) -> None:
    await sign_up(api, "Acme")
    response = await api.put("/schedule", json={"cron": "0 6 * * *", "timezone": "Mars"})
    assert response.status_code == 422
    assert response.json()["detail"]["field"] == "timezone"
    response = await api.put("/schedule", json={"cron": "*/90 * * * *"})
    assert "once every hour" in response.json()["detail"]["message"]


async def test_customer_reaches_nothing_of_another(api: AsyncClient, db: AsyncConnection) -> None:
    await sign_up(api, "Acme")
    await api.put("/schedule", json={"cron": "@daily"})
    export = f"/exports/{(await api.post('/exports')).json()['id']}"
    await run_due(db, jobs)

    await sign_up(api, "Globex")
    for path in (export, f"{export}/csv", "/schedule"):
        assert (await api.get(path)).status_code == 404
    assert (await api.get("/admin/jobs/")).status_code == 401


async def test_customer_lists_and_retries_only_their_own_jobs(api: AsyncClient, db: AsyncConnection) -> None:
    await sign_up(api, "Acme")
    push, store = (await api.get("/jobs")).json()
    assert (await api.get("/jobs", params={"before": push["id"]})).json() == [store]
    for job in (push, store):
        await jobs.cancel(db, job["id"])
    for retried in (True, False):
        assert (await api.post(f"/jobs/{push['id']}/retry")).json() == {"retried": retried}

    await sign_up(api, "Globex")
    assert len((await api.get("/jobs")).json()) == 2
    assert (await api.post(f"/jobs/{store['id']}/retry")).json() == {"retried": False}


async def test_closed_account_leaves_no_job_or_schedule(api: AsyncClient, db: AsyncConnection) -> None:
    acme = await sign_up(api, "Acme")
    await api.put("/schedule", json={"cron": "@daily"})
    assert (await api.put("/plan", json={"plan": "pro"})).status_code == 204
    assert (await api.delete("/account")).status_code == 204
    assert await jobs.find(db, tenant_id=acme) == []
    assert await jobs.schedules.list(db, tenant_id=acme) == []
    assert (await api.get("/jobs")).status_code == 401
