"""Under load, children are killed, hang and freeze; then the server crashes, and the supervisor itself is killed."""

import random
from collections.abc import Callable
from contextlib import closing
from time import monotonic
from typing import Final

from chaos.producers import by_psycopg
from chaos.verdict import judge, judge_keys
from chaos.world import Connection, World, crash, recover_of, register, restart
from devkit.processes import children, signal_all
from factories.jobs import enqueue, status, value
from runnerkit import KILL, Command, eventually, faults

LOAD: Final = {"v_effect": "effect", "v_chunks": "chunks", "v_flaky": "flaky"}
KINDS: Final = {**LOAD, "v_stuck": "stuck"}
HELD: Final = "select count(*) from mdm.aa_job where status = 'running' and split_part(claimed_by, '/', 2) = %s"
WAIT_SECONDS: Final = 90


def run(world: World, conn: Connection) -> None:
    register(conn, *LOAD, stale_ttl="1 hour")  # so only the supervisor can recover them in time
    register(conn, "v_stuck", stale_ttl="1 hour", handler_timeout="1 second", max_attempts=1)
    producer = by_psycopg(world.server, list(LOAD), 0.1)
    with closing(world.runner(list(KINDS), "--processes", "2", "--max-jobs", "50", "--grace", "1")) as runner:
        producer.start()
        for _ in range(1 if world.quick else 5):
            _kill_child(conn, runner)
            _get_stuck(conn, "sleep")
            _get_stuck(conn, "regex")
        pid = _busy_child(conn, runner)
        crash(world.server)
        signal_all([pid], KILL)
        restart(world.server)
        with world.connect() as again:
            _wait("a child died during an outage: recovered", lambda: not value(again, HELD, str(pid)))
            _kill_supervisor(again, runner)
        producer.stop()
        world.expect(not faults(runner.log), faults(runner.log))
    with closing(world.runner(list(KINDS), "--processes", "2", "--drain-all")) as rest, world.connect() as again:
        world.expect(rest.end(WAIT_SECONDS) == 0, f"the rest: {rest.log[-300:]}")
        judge_keys(world, again, producer.committed, producer.rolled_back)
        print(f"jobs: {dict(judge(world, again, KINDS))}")


def _kill_child(conn: Connection, runner: Command) -> None:
    pid = _busy_child(conn, runner)
    signal_all([pid], KILL)
    _wait("a child was killed: recovered", lambda: not value(conn, HELD, str(pid)))


def _get_stuck(conn: Connection, how: str) -> None:
    job_id = enqueue(conn, "v_stuck", {"in": how})
    _wait(f"a handler was stuck in a {how}: dead-lettered", lambda: status(conn, job_id) == "dlq")


def _kill_supervisor(conn: Connection, runner: Command) -> None:
    _busy_child(conn, runner)
    pids = children(runner.pid)
    runner.signal(KILL)
    sessions = "select count(*) from pg_stat_activity where starts_with(application_name, 'jobrunner')"
    _wait("the supervisor was killed: all sessions gone", lambda: not value(conn, sessions))
    recover_of(conn, pids)


def _busy_child(conn: Connection, runner: Command) -> int:
    busy = eventually(lambda: [pid for pid in children(runner.pid) if value(conn, HELD, str(pid))], WAIT_SECONDS)
    return int(random.choice(busy))


def _wait(what: str, condition: Callable[[], bool]) -> None:
    started_at = monotonic()
    eventually(condition, WAIT_SECONDS)
    print(f"  {what} after {monotonic() - started_at:.1f} s", flush=True)
