"""The scenario webhooks: a burst of events for many HTTPS endpoints, beside aiohttp without a queue."""

import asyncio
import json
import random
import resource
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from time import monotonic, process_time
from typing import Final, NamedTuple
from uuid import UUID

import aiohttp
from hosting import delay_proxy
from kit import HERE, Bench
from machine import precise_seconds
from paces import connect
from platform_jobs import ALLOW_LOOPBACK, SECRET
from tables import Connection, number_of, wait_until
from tls import make_certificate

from jobrunner.kinds.outbox.webhook import signed

TENANTS: Final = 200
ENDPOINTS: Final = 300  # the tenants get them in turn
ANSWER_SECONDS: Final = 0.2
ROUND_TRIP_SECONDS: Final = 0.02  # of the distant database
MAX_FILES: Final = 1024  # the usual limit of a service
LIMIT: Final = "bare aiohttp"


class Burst(NamedTuple):
    """What one system needed."""

    rate: float  # posts a second
    connections: float  # for each post
    cpu_ms: float  # for each post


@dataclass(frozen=True, slots=True)
class Consumers:
    """The process of the endpoints."""

    process: subprocess.Popen[str]
    urls: Sequence[str]

    def urls_for(self, tenants: Sequence[int]) -> list[str]:
        """Return the URL of each post that the events of these tenants make."""
        return [url for tenant in tenants for url in self.urls[tenant::TENANTS]]

    def count(self, what: str) -> int:
        """Return the number of "posts" or "connections" so far."""
        assert self.process.stdout
        print(file=self.process.stdin, flush=True)
        return int(json.loads(self.process.stdout.readline())[what])


def webhooks(bench: Bench) -> None:
    """Post the same burst with a runner, with those of --against, and with aiohttp alone."""
    events = random.Random(1).choices(range(TENANTS), k=400 if bench.quick else 4000)  # their tenants
    certificate, key = make_certificate(bench.server.base)
    bench.version("aiohttp", aiohttp.__version__)

    def run(post: Callable[[Consumers, Path, Sequence[int]], Burst]) -> Burst:
        with _consumers(certificate, key) as consumers:
            return post(consumers, certificate, events)

    systems = {commit: partial(run, partial(_dispatch, bench, commit)) for commit in ("", *bench.options.against)}
    results = bench.alternate({**systems, LIMIT: partial(run, _post_bare)})
    for commit in systems:
        name = f"{commit}: " if commit else ""
        for field, measure, unit in (
            ("rate", f"{len(events):,} events for {ENDPOINTS} HTTPS endpoints", "posts/s"),
            ("connections", "new connections", "per post"),
            ("cpu_ms", "the runner's CPU", "ms/post"),
        ):
            ours, limit = ([getattr(burst, field) for burst in results[system]] for system in (commit, LIMIT))
            bench.report("webhooks", name + measure, ours, unit, limit, LIMIT)

    commits = ("", *bench.options.against)
    afar = bench.alternate({each: partial(run, partial(_dispatch, bench, each, is_distant=True)) for each in commits})
    for commit, bursts in afar.items():
        measure = f"{commit}: " * bool(commit) + f"with the database {1000 * ROUND_TRIP_SECONDS:g} ms away"
        rates, limit = ([burst.rate for burst in each] for each in (bursts, results[LIMIT]))
        bench.report("webhooks", measure, rates, "posts/s", limit, LIMIT)


def _dispatch(
    bench: Bench,
    commit: str,
    consumers: Consumers,
    certificate: Path,
    events: Sequence[int],
    *,
    is_distant: bool = False,
) -> Burst:
    """Write the events in one statement, while a runner with the default settings waits for them."""
    posts = len(consumers.urls_for(events))
    environ = {**ALLOW_LOOPBACK, "JOBRUNNER_WEBHOOK_CA_FILE": str(certificate)}
    with (
        bench.database(commit) as dsn,
        connect(dsn) as conn,
        delay_proxy(bench, ROUND_TRIP_SECONDS) if is_distant else nullcontext() as far,
        bench.runner(
            far.dsn(conn.info.dbname) if far else dsn, kinds="outbox_dispatch", environ=environ, commit=commit
        ) as runner,
    ):
        resource.prlimit(runner.pid, resource.RLIMIT_NOFILE, (MAX_FILES, MAX_FILES))
        _add_endpoints(conn, consumers.urls)
        conn.execute("select mdm.enqueue_job('outbox_dispatch')")  # the first job loads the authorities
        wait_until(lambda: number_of(conn, "select count(*) from mdm.aa_job where status = 'done'") > 0, 60, "a job")
        conn.execute(
            """insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, object_id, payload)
               select e.tenant_id, 'entity.updated', 'entity', e.n::text, jsonb_build_object('n', e.n)
               from unnest(%s::uuid[]) with ordinality e (tenant_id, n)""",
            ([UUID(int=1 + tenant) for tenant in events],),
        )
        began, cpu_before = monotonic(), precise_seconds(runner.pid)
        wait_until(lambda: consumers.count("posts") >= posts, 300, "the last post", poll_seconds=0.05)
        seconds, cpu_seconds = monotonic() - began, precise_seconds(runner.pid) - cpu_before
        delivered = "select count(*) from mdm.aa_webhook_delivery where status = 'delivered' and attempts = 1"
        wait_until(lambda: number_of(conn, delivered) == posts, 30, "the delivery of every post at its first attempt")
    return _burst(consumers, posts, seconds, cpu_seconds)


def _post_bare(consumers: Consumers, certificate: Path, events: Sequence[int]) -> Burst:
    """Sign and post as much, in the order of the events, with as many requests at once as there are endpoints."""
    urls = consumers.urls_for(events)
    left = enumerate(urls)
    tls = ssl.create_default_context()
    tls.load_verify_locations(certificate)
    body = json.dumps({"data": "x" * 200}).encode()

    async def post_next(session: aiohttp.ClientSession) -> None:
        for number, url in left:
            async with session.post(url, data=body, headers=signed(f"evt_{number}", 0, body, SECRET)) as response:
                response.raise_for_status()

    async def post_all() -> None:
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls, limit=0)) as session:
            await asyncio.gather(*(post_next(session) for _ in range(ENDPOINTS)))

    began, cpu_before = monotonic(), process_time()
    asyncio.run(post_all())
    return _burst(consumers, len(urls), monotonic() - began, process_time() - cpu_before)


def _burst(consumers: Consumers, posts: int, seconds: float, cpu_seconds: float) -> Burst:
    if consumers.count("posts") != posts:
        raise SystemExit(f"bench: the endpoints got {consumers.count('posts')} posts instead of {posts}")
    return Burst(posts / seconds, consumers.count("connections") / posts, 1000 * cpu_seconds / posts)


def _add_endpoints(conn: Connection, urls: Sequence[str]) -> None:
    tenants = [UUID(int=1 + tenant) for tenant in range(TENANTS)]
    conn.execute("insert into mdm.aa_tenant (id) select unnest(%s::uuid[])", (tenants,))
    conn.cursor().executemany(
        "insert into mdm.aa_webhook_endpoint (tenant_id, url, secret) values (%s, %s, %s)",
        [(tenants[number % TENANTS], url, SECRET) for number, url in enumerate(urls)],
    )


@contextmanager
def _consumers(certificate: Path, key: Path) -> Iterator[Consumers]:
    arguments = (HERE / "https_endpoints.py", certificate, key, str(ENDPOINTS), str(ANSWER_SECONDS))
    with subprocess.Popen(
        [sys.executable, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as made:
        assert made.stdout
        try:
            yield Consumers(made, [f"https://127.0.0.1:{port}/hook" for port in json.loads(made.stdout.readline())])
        finally:
            made.kill()
