"""max_running_per_lock_key in Python: its checks, a real runner, and where operators see it."""

import asyncio
from threading import Barrier

import pytest

from factories.jobs import make_kind, statuses, value
from jobrunner import Jobs
from jobrunner.admin.queries import limits
from jobrunner.cli.session import open_session
from jobrunner.errors import UsageError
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


def test_commands_change_and_show_the_limit(dsn, conn):
    make_kind(conn, "sync")
    _, out, log = run(dsn, "limit", "sync", "--max-running-per-lock-key", "3")
    assert "each lock key" in out, log
    _, out, log = run(dsn, "kinds", "--json")
    assert out.count("max_running_per_lock_key") == out.count("max_running_per_lock_key=3") == 1, log


def test_operator_can_restore_the_default_and_gets_no_limit_on_a_shared_one(dsn, conn):
    make_kind(conn, "sync", max_running_per_lock_key=3)
    with open_session(dsn, "mdm_admin") as session:
        stored = session.run(limits.limits_of("sync"))
        session.run(limits.set_limits("sync", stored, {"max_running_per_lock_key": "none"}))
    assert value(conn, "select max_running_per_lock_key from mdm.v_job_kind where job_kind = 'sync'") == 1
    with pytest.raises(UsageError, match="belongs to a kind"):
        limits.set_limits("api", None, {"max_running_per_lock_key": "2"}, is_shared=True)
