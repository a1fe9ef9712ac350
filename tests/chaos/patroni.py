"""A switchover and a killed leader under load. Every job has one attempt, so a charged one would be dead-lettered."""

import os
import shutil
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from time import monotonic
from typing import Final

import psycopg
from psycopg.types.json import Jsonb

from chaos.failover import judge_waiting_job, start_waiting_job
from chaos.patroni_cluster import WAIT_SECONDS, Cluster, Node, cluster
from chaos.producers import Producer
from chaos.verdict import judge, judge_keys
from chaos.world import TABLE, Connection, World, register
from factories.jobs import call, enqueue, job, value
from jobrunner import schema
from runnerkit import TERM, eventually

KINDS: Final = ["p_plain", "p_held", "p_keyed", "p_scheduled", "p_callback", "waiting"]
RESUME_SECONDS: Final = 5
OPEN: Final = "select count(*) from mdm.aa_job where status in ('pending', 'running')"
# Each query counts violations.
PROMISES: Final = {
    "jobs of a lock key ran out of order": """
        select count(*) from (
          select j.claimed_at < lag(j.completed_at) over (partition by j.lock_key order by j.id) as early
          from mdm.aa_job j where j.lock_key is not null) k
        where early""",
    "batch callbacks ran before their members": """
        select count(*) from mdm.aa_job c
        join mdm.aa_job m on m.lock_key = c.payload ->> 'key' and m.completed_at > c.claimed_at""",
    "scheduled runs are missing or doubled": """
        select abs(extract(epoch from max(slot) - min(slot)) + 1 - count(*))
        from (select split_part(idempotency_key, '@', 2)::timestamptz as slot
          from mdm.aa_job where job_kind = 'p_scheduled') s""",
}


def run(world: World, conn: Connection) -> None:
    if not (shutil.which("patroni") and shutil.which("etcd") and (world.server.bin / "pg_basebackup").exists()):
        print("SKIPPED: needs patroni, etcd and pg_basebackup")
        world.expect("patroni" not in os.environ.get("MDM_REQUIRE", ""), "MDM_REQUIRE asks for Patroni")
        return
    with cluster(world.server.bin) as nodes:
        _run_under_load(world, nodes)


def _run_under_load(world: World, nodes: Cluster) -> None:
    schema.migrate(nodes.dsn)
    with _connect(nodes) as conn:
        conn.execute(TABLE)
        register(conn, *KINDS, max_attempts=1, stale_ttl="15 minutes")
        call(conn, "set_schedule", name="tick", cron="1 second", job_kind="p_scheduled", missed="all")
    producer = Producer(partial(psycopg.connect, nodes.dsn), ["p_plain"], 0.05 if world.quick else 0.005)
    with (
        closing(world.runner(KINDS, dsn=nodes.dsn)) as plain,
        closing(world.runner(KINDS, "--processes", "2", dsn=nodes.dsn)) as supervised,
    ):
        with _connect(nodes) as conn:  # a runner that finds no primary at startup exits
            eventually(lambda: value(conn, "select mdm.count_runners()") == 3, WAIT_SECONDS, 0.2)
        producer.start()
        _interrupt(world, nodes, "switchover", _switch_over)
        _interrupt(world, nodes, "killed leader", lambda leader, standby: leader.kill())
        producer.stop()
        with _connect(nodes) as conn:
            call(conn, "drop_schedule", name="tick")
            eventually(lambda: value(conn, OPEN) == 0, WAIT_SECONDS, 0.2)
            for runner in (plain, supervised):
                runner.signal(TERM)
                world.expect(runner.end() == 0, f"a runner: {runner.log[-300:]}")
            _judge(world, conn, producer)


def _interrupt(world: World, nodes: Cluster, name: str, fault: Callable[[Node, Node], None]) -> None:
    """Change the leader while the first job of a lock key, in an open batch, has an uncommitted write."""
    standby = nodes.wait_for("synchronous")
    nodes.wait_for("asynchronous")
    leader = nodes.wait_for("primary")
    hold = world.marks / "hold-p_held-after"
    reached = world.marks / "at-p_held-after"
    reached.unlink(missing_ok=True)
    hold.touch()
    with _connect(nodes) as conn:
        waiting = start_waiting_job(world, conn)
        held = enqueue(conn, "p_held", lock_key=name)
        members = Jsonb([{"job_kind": "p_keyed", "lock_key": name}] * 10)
        call(conn, "enqueue_batch", jobs=members, then={"job_kind": "p_callback", "payload": {"key": name}})
    eventually(reached.exists, WAIT_SECONDS)

    thread = threading.Thread(target=fault, args=(leader, standby))
    thread.start()
    eventually(lambda: not leader.is_promoted(), WAIT_SECONDS, 0.05)
    (world.marks / "hold-waiting-before").unlink()
    eventually(standby.is_promoted, WAIT_SECONDS, 0.05)
    promoted_at = monotonic()
    hold.unlink()
    with _connect(nodes) as conn:
        resumed = "select count(*) from mdm.aa_job where status = 'done' and claimed_at > %s"
        now = value(conn, "select clock_timestamp()")
        eventually(lambda: value(conn, resumed, now), WAIT_SECONDS)
        seconds = monotonic() - promoted_at
        eventually(lambda: job(conn, held)["completed_at"], WAIT_SECONDS)
        world.expect(job(conn, held)["recoveries"] > 0, f"{name}: the interrupted job got no refund")
        judge_waiting_job(world, conn, waiting)
    thread.join()
    print(f"  {name}: a new job was done {seconds:.1f} s after the promotion", flush=True)
    # The quick form runs beside other tests, where times mean nothing.
    world.expect(world.quick or seconds <= RESUME_SECONDS, f"{name}: work resumed after {seconds:.1f} s")


def _switch_over(leader: Node, standby: Node) -> None:
    leader.request("/switchover", {"leader": leader.name, "candidate": standby.name})


def _judge(world: World, conn: Connection, producer: Producer) -> None:
    judge_keys(world, conn, producer.committed, producer.rolled_back)
    outcomes = judge(world, conn, dict.fromkeys(KINDS, "effect"))
    for promise, query in PROMISES.items():
        count = value(conn, query)
        world.expect(count == 0, f"{count} {promise}")
    refunded = value(conn, "select count(*) from mdm.aa_job where recoveries > 0")
    print(f"jobs: {dict(outcomes)}, of which {refunded} were interrupted and kept their attempt")


def _connect(nodes: Cluster) -> Connection:
    return psycopg.connect(nodes.dsn, autocommit=True)
