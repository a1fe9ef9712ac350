"""Every ordered pair of the calls of `ctx` does what the table in the reference says.

Each call leaves a mark, `first` or `second`, so that a lost or repeated write shows. One runner serves all pairs.
"""

import asyncio
import re
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

import psycopg
import pytest

from factories.jobs import enqueue, make_kind, value
from jobrunner import Context, Job
from jobrunner.worker.run.context import JobContext
from runnerkit import eventually, said, serving
from servers.cluster import ROOT

MARK = "insert into mark values (%s, %s)"
CALLS = {"write", "connection", "chunk", "chunk.finish", "step", "wait", "sleep", "continue_with", "give_way", "finish"}
OTHERS = {"progress", "cancelled", "stopping", "raise_if_cancelled", "logger"}
OTHERS |= {"take_token", "local_tokens"}  # worker/limits/test_work_tokens.py has these


def read_table():
    """Return the cell of each row and column, by their names without markup."""
    section = (ROOT / "docs/write-jobs/database-writes.md").read_text().partition("## Combining calls")[2]
    lines = re.search(r"^\| First.*?\n\n", section, re.MULTILINE | re.DOTALL)[0].replace("`", "").strip().splitlines()
    [_, *columns], _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return {(row, column): cell for row, *cells in rows for column, cell in zip(columns, cells, strict=True)}


TABLE = read_table()


@dataclass
class Calls:
    """Makes the calls in a plain handler. `inside` is a call to make before the block ends."""

    job: Job
    ctx: Context
    session: Any
    marks: Any  # a connection in autocommit mode

    def make(self, call, mark, inside=lambda: None):
        ctx, values = self.ctx, [self.job.id, mark]
        match call:
            case "write":
                ctx.write(MARK, values)
            case "connection":
                ctx.connection().execute(MARK, values)
            case "chunk" | "chunk.finish":
                with ctx.chunk() as chunk:
                    chunk.connection.execute(MARK, values)
                    inside()
                    if call == "chunk.finish":
                        chunk.finish()
            case "step":
                ctx.step(mark, lambda: [inside(), self.marks.execute(MARK, values).rowcount])
            case "wait":
                ctx.wait(mark, self.marker(mark))
            case "sleep":
                ctx.sleep(mark, 0)
            case "continue_with":
                ctx.continue_with(self.marker(mark))
            case "give_way":
                ctx.give_way()
            case "finish":
                with self.session.transaction():
                    self.session.execute(MARK, values)
                    ctx.finish(self.session)
                    inside()

    async def make_async(self, call, mark, inside=None):
        """Make the calls in an async handler, where the job's connection needs a thread."""
        ctx, values = self.ctx, [self.job.id, mark]

        async def step():
            if inside:
                await self.make_async(inside, "second")
            self.marks.execute(MARK, values)

        match call:
            case "connection" | "chunk" | "chunk.finish":
                await asyncio.to_thread(self.make, call, mark, lambda: self.make_in_thread(inside))
            case "step":
                await ctx.step(mark, step)
            case "wait":
                await ctx.wait(mark, self.marker(mark))
            case "sleep":
                await ctx.sleep(mark, 0)
            case "finish":
                async with self.session.transaction():
                    await self.session.execute(MARK, values)
                    await ctx.finish(self.session)
                    if inside:
                        await self.make_async(inside, "second")
            case _:
                self.make(call, mark)

    def make_in_thread(self, call):
        if call == "finish":  # the asynchronous session belongs to the event loop
            with self.marks.transaction():
                self.ctx.finish(self.marks)
        elif call:
            self.make(call, "second")

    def marker(self, mark):
        return {"job_kind": "marker", "payload": {"values": [self.job.id, mark]}}


def first_call(row):
    """Return the call of a row, and whether the second is made inside it."""
    return row.removeprefix("inside ").removesuffix(", before the commit"), " " in row


def plain_handler(calls, row, second):
    first, is_nested = first_call(row)
    if is_nested:
        calls.make(first, "first", lambda: calls.make(second, "second"))
    else:
        calls.make(first, "first")
        calls.make(second, "second")


async def async_handler(calls, row, second):
    first, is_nested = first_call(row)
    if is_nested:
        await calls.make_async(first, "first", second)
    else:
        await calls.make_async(first, "first")
        await calls.make_async(second, "second")


def judge(row, second, status, error, marks):
    """Return the word of the table for what has happened, or else the details."""
    first = first_call(row)[0]
    of_first = [] if first in ("sleep", "give_way") else ["first"]
    of_second = [] if second in ("sleep", "give_way") else ["second"]
    if error is None and status == "done":
        if marks == of_first + of_second:
            return "yes"
        if (second, marks) == ("give_way", ["first", "first"]):
            return "restarts"
    elif error is not None and is_helpful(error, first, second):
        if (status, marks) == ("done", of_first):
            return "too late"
        if status == "dlq" and marks == (of_first if row == "chunk" else []):
            return "error"
    return f"{status} with {marks}: {error}"


def is_helpful(error, first, second):
    """Whether an error names both calls, and goes on to a remedy. A last chunk begins as any other does."""
    text = error.partition(": ")[2]
    return re.search(rf"\b{first}\b", text) and f"{second.removesuffix('.finish')}()" in text and ": " in text


@pytest.fixture
def session(dsn):
    connection = asyncio.run(psycopg.AsyncConnection.connect(dsn, autocommit=True))
    yield connection
    asyncio.run(connection.close())


def test_table_has_every_call():
    assert {name for name in vars(Context) if not name.startswith("_")} - OTHERS == CALLS - {"chunk.finish"}
    assert {(first, second) for first in CALLS for second in CALLS} <= TABLE.keys()


@pytest.mark.slow
@pytest.mark.parametrize("has_waited", [False, True], ids=["first run", "after a wait"])
@pytest.mark.parametrize("is_async", [False, True], ids=["plain", "async"])
def test_pairs_do_what_the_table_says(conn, connect, dsn, session, lines, monkeypatch, is_async, has_waited):
    conn.execute("create table mark (job_id bigint, name text); grant all on mark to public")
    make_kind(conn, "pair", max_attempts=1)
    make_kind(conn, "marker")
    pairs = {enqueue(conn, "pair", {"row": row, "second": second}): (row, second) for row, second in TABLE}
    own, marks = connect(), connect()
    asked = set()

    def offer_worker(ctx):
        """Other jobs want the worker the first time that a job offers it, without the second that this takes."""
        is_first = ctx._lease.row.id not in asked
        asked.add(ctx._lease.row.id)
        return is_first

    def run_plain(job, ctx):
        if has_waited:
            ctx.write(MARK, [job.id, "earlier"])
            ctx.sleep("earlier", 0)
        plain_handler(Calls(job, ctx, own, marks), **job.payload)

    async def run_async(job, ctx):
        if has_waited:
            ctx.write(MARK, [job.id, "earlier"])
            await ctx.sleep("earlier", 0)
        await async_handler(Calls(job, ctx, session, marks), **job.payload)

    monkeypatch.setattr(JobContext, "_offer_worker", offer_worker)
    handlers = {
        "pair": run_async if is_async else run_plain,
        "marker": lambda job, ctx: ctx.write(MARK, job.payload["values"]),
    }
    with serving(dsn, handlers):
        eventually(lambda: value(conn, "select bool_and(status in ('done', 'dlq')) from mdm.aa_job"))

    late = {line["job_id"]: line["error"] for line in said(lines, "error_after_finish")}
    written = defaultdict(list)
    for job_id, name in conn.execute("select * from mark order by name"):
        written[job_id].append(name)
    found = {}
    for job_id, status, error in conn.execute("select id, status, last_error from mdm.aa_job where job_kind = 'pair'"):
        if has_waited:
            written[job_id].remove("earlier")
        found[pairs[job_id]] = judge(*pairs[job_id], status, error or late.get(job_id), written[job_id])
    wrong = [f"{pair}: {found[pair]}, not {cell}" for pair, cell in TABLE.items() if found[pair] != cell]
    assert not wrong, "\n".join(wrong)
