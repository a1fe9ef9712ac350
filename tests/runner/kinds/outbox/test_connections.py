"""Which connections the poster keeps."""

import asyncio
import socket
from contextlib import AsyncExitStack
from ipaddress import ip_network

import pytest

from devkit.demo.hooks import SECRET
from jobrunner.kinds.outbox import connector
from jobrunner.kinds.outbox.http import HttpPoster
from jobrunner.kinds.outbox.webhook import Answer, WebhookSettings

MAX_IDLE = 3


@pytest.fixture(autouse=True)
def few_idle_connections(monkeypatch):
    monkeypatch.setattr(connector, "MAX_IDLE_CONNECTIONS", MAX_IDLE)


class Endpoints(AsyncExitStack):
    """Consumers on a port each, which count their connections."""

    def __init__(self):
        super().__init__()
        self.poster = HttpPoster(WebhookSettings(30.0, 8, (ip_network("127.0.0.1"),)))
        self.opened = 0
        self.closed = asyncio.Queue()

    async def add(self, barrier=None):
        """Return the URL of a new consumer. It answers once the barrier is full."""

        async def serve(reader, writer):
            self.opened += 1
            self.callback(writer.close)
            try:
                while await reader.readuntil(b"{}"):
                    await (barrier.wait() if barrier else asyncio.sleep(0))
                    writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
            except asyncio.IncompleteReadError, ConnectionError:
                self.closed.put_nowait(url)

        server = await self.enter_async_context(await asyncio.start_server(serve, "127.0.0.1", 0))
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        return url

    async def post(self, url, times=1):
        for _ in range(times):
            assert await self.poster.post(url, SECRET, "evt_1", "{}") == Answer(204, None)


def test_busy_connections_do_not_count_against_the_limit_of_idle_ones():
    async def run():
        async with asyncio.timeout(60), Endpoints() as endpoints:
            barrier = asyncio.Barrier(2 * MAX_IDLE + 1)
            slow = [await endpoints.add(barrier) for _ in range(2 * MAX_IDLE)]
            posts = asyncio.gather(*map(endpoints.post, slow))
            while barrier.n_waiting < len(slow):
                await asyncio.sleep(0)
            await endpoints.post(await endpoints.add(), times=5)
            assert endpoints.opened == len(slow) + 1
            await barrier.wait()
            await posts

    asyncio.run(run())


def test_idle_connections_beyond_the_limit_are_closed():
    async def run():
        async with asyncio.timeout(60), Endpoints() as endpoints:
            urls = [await endpoints.add() for _ in range(MAX_IDLE + 3)]
            for url in urls:
                await endpoints.post(url)
            closed = [await endpoints.closed.get() for _ in range(3)]
            for url in set(urls).difference(closed):
                await endpoints.post(url)
            assert endpoints.opened == len(urls)
            await endpoints.post(closed[0])

    asyncio.run(run())


def test_direct_and_proxied_connections_share_the_limit_of_idle_ones():
    def resolve(host, port):
        if host != "127.0.0.1":
            raise socket.gaierror("unknown name")
        return [host]

    async def run():
        async with asyncio.timeout(60), Endpoints() as endpoints:
            proxy = await endpoints.add()
            allowed = (ip_network("127.0.0.1"),)
            settings = WebhookSettings(30.0, 8, allowed, proxy=proxy, no_proxy=allowed, proxy_resolves=True)
            endpoints.poster = HttpPoster(settings, resolve)
            for number in range(MAX_IDLE):
                url = await endpoints.add()
                await endpoints.post(url)
                await endpoints.post(url.replace("127.0.0.1", f"outside{number}.example"))
            assert endpoints.opened == 2 * MAX_IDLE
            for _ in range(MAX_IDLE):
                await endpoints.closed.get()

    asyncio.run(run())


def test_most_connections_are_reused_when_too_many_endpoints_take_turns():
    async def run():
        async with asyncio.timeout(60), Endpoints() as endpoints:
            turns = [await endpoints.add() for _ in range(MAX_IDLE + 1)] * 100
            for url in turns:
                await endpoints.post(url)
            assert endpoints.opened < 0.6 * len(turns)  # 0.4 on average

    asyncio.run(run())
