"""Jobs under strict_order fail, snooze and die, while their runners are killed and the server crashes."""

from time import sleep
from typing import Final

from chaos.verdict import judge
from chaos.world import Connection, World, crash, recover_of, register, restart, states
from factories.jobs import call, enqueue, value
from runnerkit import KILL, eventually

KINDS: Final = {"o_first": "troubled", "o_second": "troubled"}
KEYS: Final = 8
TROUBLES: Final = (None, "fail", None, "snooze", None, None, "die")
OVERTAKEN: Final = """
    select count(*)
    from (
      select j.id, lag(j.id) over (partition by j.lock_key order by e.at) as previous
      from public.effect e
      join mdm.aa_job j on j.id = e.job_id
      where j.job_kind = any(%s)) e
    where e.previous > e.id
"""
REPLAYED: Final = """
    select count(*) from mdm.aa_audit_log where action = 'job_replay' and payload ->> 'job_kind' = any(%s)
"""


def run(world: World, conn: Connection) -> None:
    """Each key's effects must be in the order of its jobs."""
    rounds = 2 if world.quick else 6
    register(conn, *KINDS, strict_order=True)
    for number in range(rounds):
        with world.connect() as each:
            _enqueue(each)
            _disturb(world, each, crashes=number % 2 == 1)
    with world.connect() as last:
        _drain(world, last)
        replayed = value(last, REPLAYED, list(KINDS))
        world.expect(replayed > 0, "no job died")
        overtaken = value(last, OVERTAKEN, list(KINDS))
        world.expect(overtaken == 0, f"{overtaken} jobs were overtaken by a later job of their lock key")
        outcomes = judge(world, last, KINDS)
    print(f"  {replayed} dead jobs replayed, {overtaken} overtaken")
    print("jobs: " + ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())), flush=True)


def _enqueue(conn: Connection) -> None:
    """Every key gets each trouble once. Later jobs are more urgent, so that the usual order would be wrong."""
    for place in range(len(TROUBLES)):
        for key in range(KEYS):
            payload = {"trouble": TROUBLES[(place + key) % len(TROUBLES)], "seconds": 0.05}
            enqueue(conn, list(KINDS)[place % 2], payload, lock_key=f"order {key}", priority=100 - place)


def _disturb(world: World, conn: Connection, *, crashes: bool) -> None:
    """Let two runners work for a moment, then kill them."""
    runners = [world.runner(list(KINDS), "--concurrency", "4") for _ in range(2)]
    _await_work(conn)
    sleep(0.5)
    if crashes:
        crash(world.server)
        restart(world.server)
    with world.connect() as back:
        _await_work(back)
        for runner in runners:
            runner.signal(KILL)
            runner.end()
            runner.close()
        left = "select count(*) from pg_stat_activity where application_name like 'jobrunner %%'"
        eventually(lambda: value(back, left) == 0)
        recover_of(back, [runner.pid for runner in runners])


def _await_work(conn: Connection) -> None:
    def is_running() -> bool:
        _replay(conn)  # all keys may be blocked
        return any("running" in states(conn, kind) for kind in KINDS)

    eventually(is_running, 60, every=0.01)


def _drain(world: World, conn: Connection) -> None:
    """Alternate between a drain, which must end although keys are blocked, and a replay."""
    while True:
        runner = world.runner(list(KINDS), "--drain-all", "--concurrency", "8")
        world.expect(runner.end(120) == 0, f"the draining runner: {runner.log[-300:]}")
        runner.close()
        dead = _replay(conn)
        if not dead:
            return


def _replay(conn: Connection) -> int:
    return sum(len(call(conn, "replay_jobs", filter={"job_kind": kind}, dry_run=False)) for kind in KINDS)
