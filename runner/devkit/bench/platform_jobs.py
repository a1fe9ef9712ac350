"""The scenario platform: an import, a reindex and webhooks at a platform's size, each with a real runner."""

from statistics import median
from typing import Final

from endpoint import endpoint
from entity_costs import Cost, EntityJobs, run_jobs, run_plain_sql, run_reindexes
from kit import Bench, durable_server
from nightly_files import nightly
from own_tables import own_tables
from paces import Pace, connect, follow
from tables import Connection, number_of, settle

PARTS: Final = ("ordered-ids", "random-ids", "folded", "first-night", "nightly", "webhooks", "own-tables")
MIN_ROWS: Final = 20_000  # a tenth of it must still take several chunks
MAX_ROWS_WITH_RANDOM_IDS: Final = 100_000
MAX_ROWS_WITH_FOLDED_VECTORS: Final = 100_000
NIGHTLY_ROWS: Final = 100_000
SECRET: Final = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3"
EVENTS_A_COMMIT: Final = 10
ALLOW_LOOPBACK: Final = {"JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.1"}


def platform(bench: Bench) -> None:
    """Run each job at a tenth of its size and in full, and do the same work with plain SQL."""
    rows = bench.options.rows or (MIN_ROWS if bench.quick else 1_000_000)
    parts = [part for part in PARTS if part in bench.options.workloads] or PARTS
    if "ordered-ids" in parts:
        small = run_jobs(bench, rows // 10, random_ids=False)
        large = _compare_with_plain_sql(bench, rows, random_ids=False)
        _report_pace(bench, "import", "rows", large.import_pace, small.import_pace)
        _report_pace(bench, "reindex", "rows", large.reindex_pace, small.reindex_pace)
        for who, waits in large.waits_meanwhile.items():
            before = large.waits_before[who]
            bench.times("platform", f"reindex: a {who}", waits, 50, 95, 100, of=before, limit="before")
    if "random-ids" in parts:
        _compare_with_plain_sql(bench, min(rows, MAX_ROWS_WITH_RANDOM_IDS), random_ids=True)
    if "folded" in parts:
        _compare_vectors(bench, min(rows, MAX_ROWS_WITH_FOLDED_VECTORS))
    articles = (bench.options.rows or min(rows, NIGHTLY_ROWS)) // (10 if bench.quick else 1)
    if "first-night" in parts:
        nightly(bench, articles, is_first=True)
    if "nightly" in parts:
        nightly(bench, articles, is_first=False)
    if "webhooks" in parts:
        events = rows // 500 * 100  # a tenth of them must fill whole commits too
        if bench.options.against:
            _compare_webhooks(bench, events)
        else:
            _report_pace(bench, "webhooks", "events", _deliver(bench, events), _deliver(bench, events // 10))
    if "own-tables" in parts:
        own_tables(bench)


def _compare_with_plain_sql(bench: Bench, rows: int, *, random_ids: bool) -> EntityJobs:
    # Random IDs cost little while the table is cached and no checkpoint passes. So the server shrinks with the table.
    # For a million rows, max_wal_size is about PostgreSQL's default.
    settings = {"shared_buffers": f"{rows // 2}kB", "max_wal_size": f"{max(32, rows // 1000)}MB"}
    with durable_server(bench.options, settings) as scaled:
        jobs = run_jobs(scaled, rows, random_ids=random_ids)
        upserted, updated = run_plain_sql(scaled, rows, random_ids=random_ids)
    if (jobs.import_cost.checksum, jobs.reindex_cost.checksum) != (upserted.checksum, updated.checksum):
        raise SystemExit("bench: the jobs and plain SQL have made different vectors")

    def report(measure: str, value: float, unit: str, of: float | None = None, limit: str = "") -> None:
        bench.report(
            "platform", f"{rows:,} {'random' if random_ids else 'ordered'} IDs, {measure}", value, unit, of, limit
        )

    def compare(job: str, ours: Cost, plain: Cost, limit: str) -> None:
        report(f"{job}: database CPU", ours.cpu_seconds, "s", plain.cpu_seconds, limit)
        report(f"{job}: WAL", ours.wal_bytes / rows / 1000, "kB/row", plain.wal_bytes / rows / 1000, limit)

    compare("import", jobs.import_cost, upserted, "COPY and one upsert")
    compare("reindex", jobs.reindex_cost, updated, "one UPDATE")
    no_change = jobs.no_change_cost
    report(
        "reindex: table and indexes", jobs.reindex_cost.total_bytes / 1e6, "MB", no_change.total_bytes / 1e6, "before"
    )
    report("reindex that changes nothing: WAL", 100 * no_change.wal_bytes / no_change.table_bytes, "% of table")
    return jobs


def _compare_vectors(bench: Bench, rows: int) -> None:
    default = run_reindexes(bench, rows, None)
    folded = run_reindexes(bench, rows, "mdm.folded_vector")
    for job, seconds, of in zip(("reindex that changes nothing", "reindex"), folded, default, strict=True):
        bench.report("platform", f"{rows:,} folded vectors, {job}: database CPU", seconds, "s", of, "default vectors")


def _report_pace(bench: Bench, job: str, items: str, large: Pace, small: Pace) -> None:
    unit = f"{items}/s"
    bench.report("platform", f"{job}: {large.progress[-1]:,} {items}", large.rate(), unit)
    bench.report("platform", f"{job}: last tenth", large.rate(0.9, 1), unit, large.rate(0, 0.1), "first tenth")
    bench.report("platform", f"{job}: the runner's peak memory", large.peak_mb, "MB", small.peak_mb, "at a tenth")
    bench.report("platform", f"{job}: longest transaction", large.longest_transaction_seconds * 1000, "ms")


def _compare_webhooks(bench: Bench, events: int) -> None:
    """Take turns with the commits of --against, and report the medians."""
    paces: dict[str, list[Pace]] = {commit: [] for commit in ("", *bench.options.against)}
    for _ in range(bench.options.runs):
        for commit, runs in paces.items():
            runs.append(_deliver(bench, events, commit))
    rate = {commit: median(run.rate() for run in runs) for commit, runs in paces.items()}
    cpu = {commit: median(run.cpu_seconds for run in runs) for commit, runs in paces.items()}
    for commit in bench.options.against:
        bench.report("platform", f"webhooks: {events:,} events", rate[""], "events/s", rate[commit], commit)
        bench.report("platform", "webhooks: database CPU", cpu[""], "s", cpu[commit], commit)


def _deliver(bench: Bench, events: int, commit: str = "") -> Pace:
    with endpoint() as consumer, bench.database(commit) as dsn, connect(dsn) as conn:
        _add_events(conn, consumer.port, events)
        with bench.runner(dsn, kinds="outbox_dispatch", environ=ALLOW_LOOPBACK, commit=commit) as runner:
            pace = follow(conn, runner, lambda: consumer.posts, events)
        delivered = number_of(conn, "select count(*) from mdm.aa_webhook_delivery where status = 'delivered'")
    if not events == delivered == consumer.posts:
        raise SystemExit(f"bench: {events} events, {delivered} delivered, {consumer.posts} posts")
    return pace


def _add_events(conn: Connection, port: int, events: int) -> None:
    """Add an endpoint, and write its events as business transactions do, some in each commit."""
    [(tenant,)] = conn.execute("insert into mdm.aa_tenant (id) values (gen_random_uuid()) returning id").fetchall()
    conn.execute(
        "insert into mdm.aa_webhook_endpoint (tenant_id, url, secret) values (%s, %s, %s)",
        (tenant, f"http://127.0.0.1:{port}/hook", SECRET),
    )
    for _ in range(events // EVENTS_A_COMMIT):
        conn.execute(
            """insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, object_id, payload)
               select %s, 'entity.updated', 'entity', n::text, jsonb_build_object('n', n)
               from generate_series(1, %s) n""",
            (tenant, EVENTS_A_COMMIT),
        )
    settle(conn)
