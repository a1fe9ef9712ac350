"""dashboard: response times of the pages beside a million jobs, compared with a thousand."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from time import monotonic
from typing import Final

import psycopg
from kit import Bench
from tables import settle, wait_until

PAGES: Final = (
    *("/", "/?period=day", "/?period=week", "/kinds", "/kinds/kind_1", "/dead", "/tenants", "/schedules", "/runners"),
    *("/jobs", "/jobs?status=pending", "/jobs?status=done&job_kind=kind_1", "/jobs/1", "/jobs/{pending}"),
    *("/jobs?q=order-10&in=idempotency_key", "/jobs?q=order_id%3D0", "/jobs?q=missing", "/jobs?delayed=1"),
)
# 10 kinds and 100 tenants. Of the jobs, 59% are done, 1% dead and 40% due; each has an audit row.
FILL: Final = """
    select mdm.set_job_kind('kind_' || k), mdm.set_schedule('daily_' || k, '0 2 * * *', 'kind_' || k)
    from generate_series(0, 9) k;

    insert into mdm.aa_tenant (id, name) select md5(t::text)::uuid, 'tenant ' || t from generate_series(0, 99) t;

    insert into mdm.aa_job (job_kind, tenant_id, priority, max_attempts, status, payload, idempotency_key, last_error,
      created_at, available_at, claimed_at, completed_at)
    select 'kind_' || n / 7 % 10, md5((n / 1000 % 100)::text)::uuid, 100, 5, status::mdm.job_status,
      jsonb_build_object('order_id', n), case when n % 10 = 0 then 'order-' || n end,
      case when status = 'dlq' then format('HTTP 503: request %s failed', n) end, at, at,
      case when status <> 'pending' then at + interval '239 min' end,
      case when status <> 'pending' then at + interval '240 min' end
    from generate_series(1, {jobs}) n,
      lateral (select now() - interval '10 hours' * (1 - n::float / {jobs}),
        case when n > 0.6 * {jobs} then 'pending' when n % 60 = 0 then 'dlq' else 'done' end) j (at, status);

    insert into mdm.aa_audit_log (occurred_at, action, object_type, object_id)
    select created_at, 'job_enqueued', 'job', id from mdm.aa_job;

    insert into mdm.aa_job_minute
    select date_trunc('minute', now()) - m * interval '1 min', 'kind_' || k, 160, 2, 9, 160, 80, 3, 16, 1
    from generate_series(1, least(10079, {jobs} / 10)) m, generate_series(0, 9) k
    where m > 5;

    select mdm._record_statistics();
    -- The worst moment: five minutes after maintenance.
    delete from mdm.aa_job_minute where minute > now() - interval '5 min';
    select count(*) from mdm.claim_job('bench/1/a', array['kind_1'], null, 50);
"""


def dashboard(bench: Bench) -> None:
    """Request each page from a real `jobrunner web`."""
    with psycopg.connect(bench.server.dsn("postgres"), autocommit=True) as admin:
        admin.execute("create role bench_operator login")
    jobs = 5000 if bench.quick else 1_000_000
    small = _measure(bench, 1000)
    for page, times in _measure(bench, jobs).items():
        for index, label in enumerate((f"{page}, first after login", page)):
            baseline = [pair[index] for pair in small[page]]
            bench.report("dashboard", label, [pair[index] for pair in times], "ms", baseline, "beside 1,000 jobs")


def _measure(bench: Bench, jobs: int) -> dict[str, list[list[float]]]:
    with bench.database() as dsn:
        with psycopg.connect(dsn, autocommit=True) as conn:
            conn.execute("grant mdm_admin to bench_operator")
            conn.execute(FILL.format(jobs=jobs).encode())
            settle(conn)
        with _serve(bench, dsn) as port:
            rounds = range(bench.options.runs)
            return {page: [_time_ms(port, page.format(pending=jobs * 7 // 10)) for _ in rounds] for page in PAGES}


@contextmanager
def _serve(bench: Bench, dsn: str) -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    command = [sys.executable, "-m", "jobrunner", "web", "--changes", "--no-passwords", "--port", str(port)]
    with bench.process(command, {"JOBRUNNER_DSN": dsn}):
        wait_until(listening, 60, "the start of the dashboard")
        yield port


def _time_ms(port: int, path: str) -> list[float]:
    """Time a page twice: on a new database connection, and again on the same one. No result is cached."""
    headers = {"origin": f"http://127.0.0.1:{port}"}

    def request(method: str, target: str, body: str | None = None) -> str:
        with closing(HTTPConnection("127.0.0.1", port)) as client:
            client.request(method, target, body, headers)
            response = client.getresponse()
            response.read()
        if response.status >= 400:
            raise SystemExit(f"bench: {target} returned HTTP {response.status}")
        return response.getheader("set-cookie", "").partition(";")[0]

    headers["cookie"] = request("POST", "/login", "user=bench_operator")
    times = []
    for _ in range(2):
        began = monotonic()
        request("GET", path)
        times.append((monotonic() - began) * 1000)
        request("GET", "/act/discard?job_id=60")  # a preview clears the login's cached results
    request("POST", "/logout")
    return times
