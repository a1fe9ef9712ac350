"""Workflows chain, fan out, wait for a signal and sleep, while runners and the server fail around them."""

import random
from collections import Counter
from time import sleep
from typing import Final

from chaos.kinds import BRANCHES, WORKFLOWS
from chaos.storm import Storm, recovery
from chaos.verdict import judge
from chaos.world import Connection, World, register
from factories.jobs import enqueue, value
from factories.waits import send
from runnerkit import eventually

PER_FAULT: Final = 4
WAIT_SECONDS: Final = 120
COUNT: Final = "select count(*) from mdm.aa_job where job_kind = any(%s) and status::text = any(%s)"
RECOVERIES: Final = "select sum(recoveries) from mdm.aa_job where job_kind = any(%s)"
CHILDREN: Final = """
    select (payload ->> 'root')::bigint, job_kind, count(*)
    from mdm.aa_job
    where job_kind in ('f_branch', 'f_leaf')
    group by 1, 2
"""
RESULTS: Final = """
    select j.id, s.value
    from mdm.aa_job j
    left join mdm.aa_job_step s on s.job_id = j.id and s.name = 'result'
    where j.job_kind = 'f_root'
"""


def run(world: World, conn: Connection) -> None:
    register(conn, *WORKFLOWS)
    storm = Storm(world, list(WORKFLOWS))
    roots: list[int] = []
    with recovery(world, storm):
        _disturb(world, storm, roots)
        with world.connect() as last:
            for root in roots:
                send(last, f"go {root}", root)
            eventually(lambda: storm.revive() or not _count(last, "pending", "running"), WAIT_SECONDS)
    with world.connect() as last:
        storm.stop(last)
        _judge(world, last, roots)
        print("faults: " + ", ".join(f"{count} {name}" for name, count in sorted(storm.deeds.items())))
        print(f"{len(roots)} workflows, {value(last, RECOVERIES, list(WORKFLOWS))} recoveries", flush=True)


def _disturb(world: World, storm: Storm, roots: list[int]) -> None:
    """Cause each fault while jobs run. Some signals are sent before their wait, and some during it."""
    deeds = [storm.kill_busy, storm.end_sessions, storm.crash_server, storm.kill_busy]
    if not world.quick:
        deeds = [*deeds, storm.freeze, storm.silence, storm.terminate] * 6
    for deed in random.sample(deeds, len(deeds)):
        with world.connect() as conn:
            roots += [enqueue(conn, "f_root") for _ in range(PER_FAULT)]
            for root in random.sample(roots, len(roots) // 3):
                send(conn, f"go {root}", root)
            eventually(lambda conn=conn: storm.revive() or _count(conn, "running"), WAIT_SECONDS, every=0.01)
        sleep(random.random() / 2)
        deed()
        storm.deeds[deed.__name__] += 1


def _count(conn: Connection, *statuses: str) -> int:
    return int(value(conn, COUNT, list(WORKFLOWS), list(statuses)))


def _judge(world: World, conn: Connection, roots: list[int]) -> None:
    children = Counter({(root, kind): count for root, kind, count in conn.execute(CHILDREN)})
    miscounted = [
        root for root in roots if (children[root, "f_branch"], children[root, "f_leaf"]) != (BRANCHES, BRANCHES + 2)
    ]
    world.expect(not miscounted, f"{len(miscounted)} workflows have lost or doubled children: {miscounted[:3]}")
    results = dict(conn.execute(RESULTS).fetchall())
    wrong = [root for root in roots if results.get(root) != [[root + 3 + n for n in range(BRANCHES)], root]]
    world.expect(not wrong, f"{len(wrong)} workflows have a wrong result: {wrong[:3]}")
    print(f"jobs: {dict(judge(world, conn, WORKFLOWS))}")
