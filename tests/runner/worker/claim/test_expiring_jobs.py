"""A runner starts no job after its expiry, and lets none expire that it has started."""

import threading
from dataclasses import dataclass
from math import inf

import pytest

from factories.jobs import call, enqueue, make_kind, statuses, value
from handlers.held import Held
from jobrunner import Jobs, Snooze
from jobrunner.model.job import ClaimedRow
from jobrunner.worker.claim import fetcher, prefetch
from jobrunner.worker.leases import Lease
from jobrunner.worker.run.bulk.gatherer import Gatherer
from runnerkit import drain, eventually, serving

KIND = "perishable"


@dataclass
class Item:
    name: str = ""


@pytest.fixture(autouse=True)
def kind(conn):
    make_kind(conn, KIND, expires_after="1h", max_delay="1 day")


@pytest.fixture
def claims_ahead(monkeypatch):
    """The runner claims three jobs for its one worker, and keeps them."""
    monkeypatch.setattr(prefetch.Prefetch, "claim_size", lambda self, free, held: 3 - held)
    monkeypatch.setattr(fetcher, "UNSTARTED_SECONDS", inf)


def expire_unstarted(conn):
    make_kind(conn, KIND, expires_after="1ms")
    conn.execute("select pg_sleep(0.001)")
    return call(conn, "expire_jobs")[0]["jobs"]


def test_of_the_jobs_released_at_shutdown_only_the_unstarted_expire(conn, dsn, claims_ahead):
    started, *_ = [enqueue(conn, KIND) for _ in range(3)]
    entered = threading.Event()

    def snooze_at_shutdown(job, ctx):
        entered.set()
        eventually(lambda: statuses(conn).get("pending") == 2)
        raise Snooze(0)

    with serving(dsn, {KIND: snooze_at_shutdown}, grace_seconds=90.0):
        assert entered.wait(90)
    assert statuses(conn) == {"pending": 3}
    assert expire_unstarted(conn) == 2
    assert value(conn, "select id from mdm.aa_job where status = 'pending'") == started


@pytest.mark.parametrize("is_bulk", [False, True])
def test_job_that_expires_while_it_waits_for_a_worker_does_not_start(conn, dsn, claims_ahead, is_bulk):
    held, ran, jobs = Held(), [], Jobs()

    def bulk(items: list[Item]):
        ran.extend(item.name for item in items)

    def single(name: str):
        ran.append(name)

    if is_bulk:
        jobs.bulk(Item, name=KIND, size=2)(bulk)
    else:
        jobs.handler(KIND)(single)
    enqueue(conn, make_kind(conn, "slow"))
    late, _ = (enqueue(conn, KIND, {"name": name}) for name in ("late", "in time"))
    with serving(dsn, {"slow": held, **jobs}) as served:
        held.entered()
        leases = {lease.row.id: lease for lease in served.pool._leases.held}
        # Let an hour pass for one job, on both clocks.
        leases[late].expires_at -= 3600
        conn.execute("update mdm.aa_job set available_at = available_at - interval '1 hour' where id = %s", (late,))
        held.out.set()
        eventually(lambda: statuses(conn) == {"done": 2, "failed": 1})
    assert ran == ["in time"]


def test_bulk_call_does_not_wait_for_more_jobs_until_one_expires():
    jobs = Jobs()

    @jobs.bulk(Item, name=KIND, size=10, wait="30s")
    def bulk(items: list[Item]): ...

    row = ClaimedRow(1, 1, KIND, None, 0, 0.0, "{}", None, 1, 5, None, 0, "w", 0.0, 0.0, 0, 0, False, None)
    gatherer = Gatherer(jobs)
    gatherer.add([Lease(row, 100.0, expires_at=110.0)], 100.0, lambda lease: True)
    assert gatherer.due_at == 105.0


def test_jobs_postponed_after_a_failed_bulk_call_have_started(conn, dsn):
    jobs = Jobs()

    @jobs.bulk(Item, name=KIND, size=100)
    def bulk(items: list[Item]):
        raise OSError("down")

    for _ in range(100):
        enqueue(conn, KIND)
    conn.execute("update mdm.aa_job set releases = 20")  # so that they are postponed beyond this drain
    drain(dsn, jobs)
    assert value(conn, "select count(*) from mdm.aa_job where attempts = 0") > 0
    assert expire_unstarted(conn) == 0
