"""max_running_per_lock_key in Python: its checks, a real runner, and where operators see it."""

import asyncio
from threading import Barrier

import pytest

from factories.jobs import make_kind, statuses
from jobrunner import Jobs
from runnerkit import eventually, run


def sync(): ...


@pytest.mark.parametrize("most", [0, 1001, None, "3", 2.5, True])
def test_bad_limit_names_the_handler(most):
    with pytest.raises(ValueError, match="sync: max_running_per_lock_key must be a whole number from 1 to 1000"):
        Jobs().handler(max_running_per_lock_key=most)(sync)


def test_strict_order_is_refused_also_against_a_default():
    jobs = Jobs(max_running_per_lock_key=3)
    with pytest.raises(ValueError, match=r"sync: strict_order .* set max_running_per_lock_key=1"):
        jobs.handler(strict_order=True)(sync)
    assert jobs.handler(strict_order=True, max_running_per_lock_key=1)(sync).kind_settings["strict_order"]


def test_runner_fills_the_slots_of_a_key(dsn, conn):
    jobs, together = Jobs(), Barrier(3)

    @jobs.handler(max_running_per_lock_key=3, max_attempts=1)
    def meet():
        together.wait(30)

    make_kind(conn, "meet", **meet.kind_settings)
    for _ in range(9):
        meet.options(lock_key="shop").enqueue(conn)

    async def main():
        async with jobs.running(dsn, concurrency=8):
            await asyncio.to_thread(eventually, lambda: statuses(conn) == {"done": 9})

    asyncio.run(main())


def test_kinds_command_shows_the_limit(dsn, conn):
    make_kind(conn, "sync", max_running_per_lock_key=3)
    code, out, log = run(dsn, "kinds", "--json")
    assert code == 0, log
    assert out.count("max_running_per_lock_key") == out.count("max_running_per_lock_key=3") == 1
