"""The application of a seed: its kinds with their handlers, and the log of what those handlers did."""

import json
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import time
from typing import Any, Final

from chaos.swarm.features import REACTION, SHARED_LIMIT
from chaos.swarm.plan import Json, Plan
from chaos.swarm.program import INSERT_EFFECT, Program, run_in_bulk
from jobrunner import DeadJob, Jobs
from jobrunner.model.job import Context, Job

PLAN_FILE: Final = "plan.json"
LOG_FILE: Final = "handlers.jsonl"


@dataclass
class Payload:
    uid: int
    program: list[Json]
    secret: str  # errors and progress messages quote it, and `redact` must remove it
    parent: int | None = None
    batch: dict[str, int] | None = None  # the counts that a batch's callback gets


def secret_prefix(tenant: object) -> str:
    """How the secrets of a tenant's jobs begin."""
    return f"secret-{str(tenant)[-1]}-"


class App:
    """The driver and each runner build the same one from the folder of a seed."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.plan: Plan = json.loads((folder / PLAN_FILE).read_text())
        chosen = set(self.plan["features"])
        # A short stale_ttl makes maintenance frequent, which would hide lost wake-ups.
        stale_ttl = 15 if chosen & {"kill", "crash", "poison"} else 900
        redact = ["secret"] if "redact" in chosen else []
        self.jobs = Jobs(base_delay=0.2, max_delay=1, stale_ttl=stale_ttl, max_attempts=4, redact=redact)
        self.jobs.limit(SHARED_LIMIT, **self.plan["shared_limit"])
        self.kinds = {name: self._declare(name, kind) for name, kind in self.plan["kinds"].items()}

        @self.jobs.handler(REACTION)
        def react(job: Job, ctx: Context, dead: DeadJob) -> None:
            with self._logged([job]):
                ctx.write(INSERT_EFFECT, [job.id, 0, 0, 0])

    def new(self, spec: Mapping[str, Any], tenant: object, parent: int | None = None) -> Any:
        """The job of a `JobSpec`, ready to enqueue."""
        options = spec["options"] | ({"tenant_id": tenant} if tenant else {})
        secret = f"{secret_prefix(tenant)}{spec['uid']}-end"
        kind = self.kinds[spec["kind"]].options(**options)
        return kind.new(uid=spec["uid"], program=spec["program"], secret=secret, parent=parent)

    def log(self, job: Job, what: str, **details: Any) -> None:
        """Append a line, which `history.LogLine` describes."""
        line = {"at": time(), "job_id": job.id, "lease_no": job.lease_no, "what": what, **details}
        with (self.folder / LOG_FILE).open("a") as file:
            file.write(json.dumps(line) + "\n")

    def count_visit(self, name: str) -> int:
        """Count a visit to a place, across attempts and processes. The first returns 1."""
        with (self.folder / f"visits-{name}").open("a") as file:
            file.write(".")
            return file.tell()

    def _declare(self, name: str, kind: Json) -> Any:
        if kind["bulk"]:
            return self.jobs.bulk(Payload, name=name, **kind["bulk"], **kind["settings"])(self._bulk(kind["async"]))
        return self.jobs.handler(name, **kind["settings"])(self._single(kind["async"]))

    def _single(self, is_async: bool) -> Callable[..., Any]:
        async def handle(job: Job, ctx: Any, **payload: Any) -> Any:
            with self._logged([job]):
                return await Program(self, job, ctx, is_async).run()

        def handle_plainly(job: Job, ctx: Any, **payload: Any) -> Any:
            return _without_loop(handle(job, ctx))

        return handle if is_async else handle_plainly

    def _bulk(self, is_async: bool) -> Callable[..., Any]:
        async def handle(ctx: Any, items: list[Payload]) -> Any:
            programs = [Program(self, ctx.job(item), ctx, is_async) for item in items]
            with self._logged([program.job for program in programs]):
                return await run_in_bulk(ctx, items, programs)

        def handle_plainly(ctx: Any, items: list[Payload]) -> Any:
            return _without_loop(handle(ctx, items))

        return handle if is_async else handle_plainly

    @contextmanager
    def _logged(self, jobs: Sequence[Job]) -> Iterator[None]:
        for job in jobs:
            self.log(job, "started")
        what = "raised"
        try:
            yield
            what = "returned"
        finally:
            for job in jobs:
                self.log(job, what)


def _without_loop(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never suspends, so that plain and async handlers can share `Program`."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("a plain handler has awaited something")
