"""Runs the program in a job's payload. Each write adds a row to swarm.effect, so the oracles can count it."""

import asyncio
import os
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import psycopg
from psycopg.types.json import Jsonb

from chaos.swarm.plan import Json
from jobrunner import PermanentError, RateLimited, RetryLater, Signal, Snooze, WaitFailed
from jobrunner.model.job import Job

if TYPE_CHECKING:
    from chaos.swarm.app import App

INSERT_EFFECT: Final = "insert into swarm.effect (job_id, uid, place, chunk) values (%s, %s, %s, %s)"
COUNT_CHUNKS: Final = "select count(*) from swarm.effect where (job_id, uid, place) = (%s, %s, %s)"
WRITES: Final = ("write", "spawn", "connection", "finish")  # the instructions that write one effect
COOL_DOWN_SECONDS: Final = 0.8
SIGNAL_VALUE: Final = "sent"


class Program:
    """One run of one job. An instruction's "do" names a method, and its other keys are the arguments."""

    def __init__(self, app: App, job: Job, ctx: Any, is_async: bool) -> None:
        self.app = app
        self.job = job
        self.ctx = ctx
        self.is_async = is_async
        self.uid: int = job.payload["uid"]
        self.instructions: list[Json] = job.payload["program"]
        self.result = {"job": job.id, "uid": self.uid}
        self.place = 0
        self.steps = 0
        self.has_finished = False

    async def run(self) -> Json | None:
        for place in range(len(self.instructions)):
            await self.execute(place)
        return None if self.has_finished else self.result

    async def execute(self, place: int) -> None:
        self.place = place
        arguments = dict(self.instructions[place])
        await getattr(self, arguments.pop("do"))(**arguments)

    # -- calls

    async def write(self) -> None:
        self.ctx.write(INSERT_EFFECT, self._effect())

    async def spawn(self, spec: Json) -> None:
        """Enqueue an independent job, in the same statement as a write."""
        jobs = Jsonb([self.app.new(spec, self.job.tenant_id)])
        self.ctx.write(f"with effect as ({INSERT_EFFECT}) select mdm.enqueue_jobs(%s)", [*self._effect(), jobs])

    async def step(self) -> None:
        """Steps are named by their number, so that a payload which replaces this one uses the same names."""
        self.steps += 1
        value = {"uid": self.uid, "lease_no": self.job.lease_no}
        seen = await self._answer(self.ctx.step(f"step {self.steps}", lambda: value))
        self._log("stepped", seen=seen)

    async def take_token(self) -> None:
        """Pay for two calls, because the job's start has paid for one. Each is a step, so a later run goes on."""
        for number in range(2):
            await self._answer(self.ctx.step(f"token {self.place} {number}", self.ctx.take_token))

    async def progress(self) -> None:
        self.ctx.progress(self.place, None, self.job.payload["secret"])

    async def work(self, seconds: float) -> None:
        """Take time, but stop when the job is cancelled."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            await self._answer((asyncio.sleep if self.is_async else time.sleep)(min(left, 0.1)))
            self.ctx.raise_if_cancelled()

    async def ignore_cancel(self, seconds: float) -> None:
        await self._blocking(lambda: time.sleep(seconds))

    async def continue_with(self, successor: Json) -> None:
        self.ctx.continue_with(self.app.new(successor, self.job.tenant_id))

    # -- failures

    async def fail(self, error: str, times: int) -> None:
        if exception := await self.planned_error(self.place, error, times):
            raise exception

    async def planned_error(self, place: int, error: str, times: int) -> Exception | None:
        """What to raise, the first few times that this job gets to this place."""
        if self.app.count_visit(f"{self.job.id}-{self.uid}-{place}") > times:
            return None
        self._log("failing", error=error)
        if error == "poison":
            os._exit(9)
        if error == "hang":
            await self.work(60)  # until the timeout
        text = f"planned {self.job.payload['secret']}"
        return {
            "permanent_error": PermanentError(text),
            "retry_later": RetryLater(0.3, text),
            "snooze": Snooze(0.3, text),
            "rate_limited": RateLimited(COOL_DOWN_SECONDS, text),
            "rate_limited_tenant": RateLimited(COOL_DOWN_SECONDS, text, per_tenant=True),
            "rate_limited_lock_key": RateLimited(COOL_DOWN_SECONDS, text, per_lock_key=True),
        }.get(error, OSError(text))

    # -- waits

    async def sleep(self, seconds: float) -> None:
        await self._answer(self.ctx.sleep(f"wait {self.place}", seconds))
        self._log("waited")

    async def wait(self, items: list[Json], until: str, timeout: float | None, catches: bool) -> None:
        awaited = [self._awaited(item) for item in items]
        try:
            seen = await self._answer(self.ctx.wait(f"wait {self.place}", awaited, until=until, timeout=timeout))
        except WaitFailed as error:
            self._log("waited", seen={"failed": [[outcome.status, outcome.job_id] for outcome in error.outcomes]})
            if not catches:
                raise
        else:
            self._log("waited", seen=seen)

    def _awaited(self, item: Json) -> Any:
        if "signal" in item:
            return Signal(item["signal"], own=item["own"])
        return self.app.new(item, self.job.tenant_id, parent=self.job.id)

    # -- endings

    async def connection(self, seconds: float) -> None:
        """Write in the job's own transaction, and keep it open for a while."""
        await self._blocking(lambda: self.ctx.connection().execute(INSERT_EFFECT, self._effect()))
        await self.work(seconds)

    async def finish(self, seconds: float) -> None:
        """Write and finish in a transaction of the application, and keep it open for a while."""

        def transaction() -> None:
            with psycopg.connect(os.environ["JOBRUNNER_DSN"]) as conn:
                conn.execute(INSERT_EFFECT, self._effect())
                self.ctx.finish(conn, self.result)
                time.sleep(seconds / 2)
                self._log("finishing")

        await self._blocking(transaction)
        self.has_finished = True

    async def chunks(self, count: int, finishes: bool) -> None:
        """Commit one write in each chunk, and go on after those of earlier runs."""

        def write_chunks() -> None:
            while True:
                self.ctx.give_way()
                with self.ctx.chunk() as chunk:
                    [written] = chunk.connection.execute(COUNT_CHUNKS, [self.job.id, self.uid, self.place]).fetchone()
                    if written >= count:
                        if finishes:
                            chunk.finish(self.result)
                            self._log("finishing")
                        return
                    chunk.connection.execute(INSERT_EFFECT, self._effect(chunk=written))
                time.sleep(0.2)

        await self._blocking(write_chunks)
        self.has_finished = finishes

    # -- helpers

    def _effect(self, chunk: int = 0) -> list[int]:
        return [self.job.id, self.uid, self.place, chunk]

    def _log(self, what: str, **details: Any) -> None:
        self.app.log(self.job, what, uid=self.uid, place=self.place, **details)

    async def _answer(self, returned: Any) -> Any:
        """The answer of a call that only async handlers await."""
        return await returned if self.is_async else returned

    async def _blocking(self, function: Callable[[], object]) -> None:
        await self._answer(asyncio.to_thread(function) if self.is_async else function())


async def run_in_bulk(ctx: Any, items: Sequence[Any], programs: Sequence[Program]) -> list[Json]:
    """Work once for all items, cause their errors, and then make the writes of the others. Other calls are skipped."""
    seconds = [each["seconds"] for program in programs for each in program.instructions if each["do"] == "work"]
    await programs[0].work(max(seconds, default=0))
    healthy = []
    for item, program in zip(items, programs, strict=True):
        error = await _first_error(program)
        if error is None:
            healthy.append(program)
        elif program.uid % 2:  # half of the errors fail the whole call
            raise error
        else:
            ctx.fail(item, error)
    for program in healthy:
        for place, instruction in enumerate(program.instructions):
            if instruction["do"] in WRITES:
                await program.execute(place)
    return [program.result for program in programs]


async def _first_error(program: Program) -> Exception | None:
    for place, each in enumerate(program.instructions):
        if each["do"] == "fail" and (error := await program.planned_error(place, each["error"], each["times"])):
            return error
    return None
