"""Twenty jobs kill their process, as a lack of memory would. The other kinds must keep running."""

from contextlib import closing
from time import monotonic, sleep
from typing import Final

from chaos.verdict import judge
from chaos.world import Connection, World, register
from factories.jobs import call, enqueue, enqueue_many, value
from runnerkit import eventually, faults

KINDS: Final = {"c_healthy": "effect"}
CRASHING_JOBS: Final = 20
START_SECONDS: Final = 10
PATIENCE_SECONDS: Final = 60
SLOWEST: Final = """
    select max(date_part('epoch', claimed_at - created_at)) from mdm.aa_job where job_kind = 'c_healthy'"""
UNFINISHED: Final = "select count(*) from mdm.aa_job where job_kind = 'c_healthy' and completed_at is null"


def run(world: World, conn: Connection) -> None:
    register(conn, "c_healthy", stale_ttl="1 hour")
    register(conn, "c_crash", stale_ttl="1 hour", base_delay="5 seconds", max_delay="5 seconds", priority=1)
    with closing(world.runner([*KINDS, "c_crash"], "--processes", "2")) as runner:
        eventually(lambda: len(runner.events("runner_started")) == 2)
        enqueue_many(conn, "c_crash", CRASHING_JOBS)
        until = monotonic() + (20 if world.quick else 60)
        # The warning needs jobs that have crashed alone. That takes several restarts, however slow they are.
        while monotonic() < until + (0 if _kinds_named(conn) else PATIENCE_SECONDS):
            enqueue(conn, "c_healthy")
            sleep(0.5)
        eventually(lambda: not value(conn, UNFINISHED))
        named = _kinds_named(conn)
        crashes = len(runner.events("process_died"))
        call(conn, "stop_jobs", filter={"job_kind": "c_crash"}, dry_run=False)
        world.expect(not faults(runner.log), faults(runner.log))
    slowest = value(conn, SLOWEST)
    print(f"  {crashes} crashes; the slowest healthy job started after {slowest:.1f} s")
    world.expect(slowest < START_SECONDS, f"a healthy job waited {slowest:.1f} s")
    world.expect(named == ["c_crash"], f"the warning names {named}")
    print(f"jobs: {dict(judge(world, conn, KINDS))}")


def _kinds_named(conn: Connection) -> list[str]:
    return [row["job_kind"] for row in call(conn, "job_warnings") if row["name"] == "crashing"]
