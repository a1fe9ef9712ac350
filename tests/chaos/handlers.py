"""Handlers of the chaos suite. A table public.effect counts what they did; files tell where they stand.

A file `hold-<place>` in $CHAOS_MARKS makes a handler wait there, after it has made `at-<place>`.
"""

import os
import re
import signal
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep, time

import psycopg

from chaos.kinds import BRANCHES, CHUNKS, STORM, WINDOWS, WORKFLOWS
from jobrunner import BulkContext, Jobs, Signal
from jobrunner.errors import PermanentError, RateLimited, Snooze
from jobrunner.model.job import Context, Handler, Job

MARKS = Path(os.environ["CHAOS_MARKS"])
INSERT = "insert into public.effect (job_id, part, pid) values (%s, %s, %s)"


def stand(place: str) -> None:
    """Say that this place is reached, and wait as long as it is held."""
    hold = MARKS / f"hold-{place}"
    if hold.exists():
        (MARKS / f"at-{place}").touch()
        while hold.exists():
            sleep(0.01)


def effect(job: Job, ctx: Context) -> None:
    """One effect, in the job's own transaction."""
    stand(f"{job.job_kind}-before")
    sleep(job.payload.get("seconds", 0))
    ctx.connection().execute(INSERT, (job.id, 0, os.getpid()))
    stand(f"{job.job_kind}-after")


def writes(job: Job, ctx: Context) -> None:
    """One effect, in a commit that jobs share."""
    sleep(job.payload.get("seconds", 0))
    ctx.write(INSERT, (job.id, 0, os.getpid()))
    stand(f"{job.job_kind}-after")


def slow_writes(job: Job, ctx: Context) -> None:
    """One effect, with a statement that is too slow for a shared commit."""
    writes(job, ctx)
    ctx.write("select pg_sleep(0.4)")


def flaky_writes(job: Job, ctx: Context) -> None:
    """One effect, with a statement that fails in the first attempt and aborts the shared transaction."""
    writes(job, ctx)
    ctx.write("select 1 / %s", [job.attempts - 1])


def busy(job: Job, ctx: Context) -> None:
    """Compute for so many seconds, in stretches that keep the interpreter to themselves, and write one effect."""
    until = monotonic() + job.payload["seconds"]
    while monotonic() < until:
        sum(range(job.payload.get("stretch", 5_000_000)))  # no other thread runs meanwhile
        for _ in range(100_000):
            pass
    ctx.connection().execute(INSERT, (job.id, 0, os.getpid()))


def noop(job: Job, ctx: Context) -> None:
    """Nothing: such jobs are finished together."""
    stand(f"{job.job_kind}-before")


def timed(job: Job, ctx: Context) -> None:
    """Note the tenant and the time of the start."""
    line = f"{job.tenant_id} {time()}\n"
    with (MARKS / "starts").open("a") as file:
        file.write(line)


def provider(job: Job, ctx: Context) -> None:
    """Note the tenant, shop, start and end of a call. The first call is refused if the payload has a delay."""
    began = time()
    (MARKS / f"calling-{job.id}").touch()
    stand("provider")
    sleep(0.05)
    with (MARKS / "calls").open("a") as file:
        file.write(f"{job.tenant_id} {job.payload.get('shop', '-')} {began} {time()}\n")
    seen = MARKS / f"refused-{job.id}"
    if "retry_after" in job.payload and not seen.exists():
        seen.touch()
        raise RateLimited(job.payload["retry_after"], **job.payload["scope"])


def result(job: Job, ctx: Context) -> int:
    """Return a result that shows which run it came from."""
    return job.lease_no


def chunks(job: Job, ctx: Context) -> None:
    """One effect a chunk; a second run goes on where the first stopped."""
    with ctx.chunk() as chunk:
        row = chunk.connection.execute("select count(*) from public.effect where job_id = %s", (job.id,)).fetchone()
    for part in range(row[0] if row else 0, CHUNKS):
        sleep(job.payload.get("seconds", 0))
        with ctx.chunk() as chunk:
            chunk.connection.execute(INSERT, (job.id, part, os.getpid()))
            if part == CHUNKS - 1:
                chunk.finish()
        stand(f"{job.job_kind}-chunk{part}")


def flaky(job: Job, ctx: Context) -> None:
    """Write, and fail the first time: the write is rolled back."""
    ctx.connection().execute(INSERT, (job.id, 0, os.getpid()))
    if job.attempts == 1:
        raise ValueError("the first run fails")


def troubled(job: Job, ctx: Context) -> None:
    """Write, and fail, snooze or die the first time, as the payload says."""
    effect(job, ctx)
    errors = {"fail": ValueError("not yet"), "snooze": Snooze(0.3, "later"), "die": PermanentError("until replayed")}
    seen = MARKS / f"troubled-{job.id}"
    if job.payload["trouble"] and not seen.exists():
        seen.touch()
        raise errors[job.payload["trouble"]]


def poison(job: Job, ctx: Context) -> None:
    """Write, and never succeed."""
    ctx.connection().execute(INSERT, (job.id, 0, os.getpid()))
    raise PermanentError("not in a thousand years")


def stuck(job: Job, ctx: Context) -> None:
    """Write, and never return. The regular expression also holds the GIL."""
    ctx.connection().execute(INSERT, (job.id, 0, os.getpid()))
    if job.payload["in"] == "regex":
        re.match(r"(a+)+$", "a" * 60 + "b")
    sleep(3600)


def crash(job: Job, ctx: Context) -> None:
    """End the process as the kernel does when memory runs out."""
    sleep(0.2)
    os.kill(os.getpid(), signal.SIGKILL)


def timeouts(job: Job, ctx: Context) -> None:
    """Run into a timeout of the server the first time: statement, lock or idle, by the job's number."""
    conn = ctx.connection()
    conn.execute(INSERT, (job.id, 0, os.getpid()))
    if job.attempts > 1:
        return
    name = ("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout")[job.id % 3]
    conn.execute("select set_config(%s, '50ms', true)", (name,))
    if job.id % 3 == 0:
        conn.execute("select pg_sleep(30)")
    elif job.id % 3 == 1:
        with psycopg.connect(os.environ["JOBRUNNER_DSN"]) as other:
            other.execute("select pg_advisory_xact_lock(%s)", (job.id,))
            conn.execute("select pg_advisory_xact_lock(%s)", (job.id,))
    else:
        sleep(0.3)


@dataclass
class Item:
    """The payload of a bulk handler's job."""

    seconds: float = 0


def in_bulk(ctx: BulkContext, items: list[Item]) -> None:
    """One effect for each job, in one statement."""
    sleep(max(item.seconds for item in items))
    insert = "insert into public.effect (job_id, part, pid) select unnest(%s::bigint[]), 0, %s"
    ctx.write(insert, ([ctx.job(item).id for item in items], os.getpid()))
    stand(f"{ctx.job(items[0]).job_kind}-after")


def flaky_in_bulk(ctx: BulkContext, items: list[Item]) -> None:
    """The same, but every third job fails its call in the first attempt."""
    in_bulk(ctx, items)
    ctx.write("select 1 / %s", [min(job.attempts - 1 + job.id % 3 for job in map(ctx.job, items))])


def root(job: Job, ctx: Context) -> list[object]:
    """A chain of two, a fan-out, a signal and a sleep, with one effect before each and one at the end."""

    def write(part: int) -> None:
        ctx.write(INSERT, (job.id, part, os.getpid()))

    def child(kind: str, number: int) -> dict[str, object]:
        return {"job_kind": kind, "payload": {"root": job.id, "number": number}}

    number = job.id
    for part in range(2):
        write(part)
        number = ctx.wait(f"link {part}", child("f_leaf", number))
    write(2)
    numbers = ctx.wait("branches", [child("f_branch", number + n) for n in range(BRANCHES)])
    write(3)
    answer = ctx.wait("go", Signal(f"go {job.id}"))
    write(4)
    ctx.sleep("rest", 0.2)
    write(5)
    return [numbers, answer]


def branch(job: Job, ctx: Context) -> object:
    """One effect, and the result of a leaf."""
    ctx.write(INSERT, (job.id, 0, os.getpid()))
    return ctx.wait("leaf", {"job_kind": "f_leaf", "payload": job.payload})


def leaf(job: Job, ctx: Context) -> int:
    """One effect, and the next number."""
    sleep(0.2)
    ctx.write(INSERT, (job.id, 0, os.getpid()))
    return int(job.payload["number"]) + 1


BASES: dict[str, Handler] = {
    "bulk": Jobs().bulk(Item, size=10)(in_bulk).handler(),
    "flaky_bulk": Jobs().bulk(Item, size=10, wait=0.2)(flaky_in_bulk).handler(),
    "effect": effect,
    "writes": writes,
    "slow_writes": slow_writes,
    "flaky_writes": flaky_writes,
    "busy": busy,
    "noop": noop,
    "timed": timed,
    "provider": provider,
    "result": result,
    "chunks": chunks,
    "flaky": flaky,
    "troubled": troubled,
    "poison": poison,
    "stuck": stuck,
    "crash": crash,
    "timeouts": timeouts,
    "root": root,
    "branch": branch,
    "leaf": leaf,
}
HANDLERS: dict[str, Handler] = {kind: BASES[base] for kind, base in {**WINDOWS, **STORM, **WORKFLOWS}.items()}
