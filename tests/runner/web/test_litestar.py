"""The dashboard with the ASGI scope of a mount in Litestar, whose path has no prefix and ends in a slash."""

import asyncio

import httpx
import pytest

from jobrunner.web import dashboard


@pytest.mark.parametrize("page", ["", "/jobs"])
def test_pages_are_served_with_links_below_the_mount(dsn, page):
    mounted = dashboard(dsn, user=lambda request: "ada")

    async def app(scope, receive, send):
        await mounted({**scope, "litestar_app": app, "path": f"{page}/"}, receive, send)

    async def get():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            return await client.get(f"http://localhost/admin/jobs{page}")

    answer = asyncio.run(get())
    assert answer.status_code == 200
    assert 'href="/admin/jobs/jobs"' in answer.text
