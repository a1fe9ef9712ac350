"""For the tests of an application: call a handler, see what was enqueued, run it in the test's own open transaction."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from inspect import isawaitable
from types import SimpleNamespace
from typing import Any, Final, get_type_hints

from jobrunner.db.queries.testing import CLAIM, NOTHING, WAITING
from jobrunner.db.transaction import FINISH, ask, driver_connection
from jobrunner.errors import Cancelled
from jobrunner.handler.outcome import to_json
from jobrunner.job import Handler, Job
from jobrunner.jobs import Kind
from jobrunner.payload import dump, load

_THEN: Final = datetime(2030, 1, 31, 12, tzinfo=UTC)
_JOB: Final = Job(1, 1, "test", None, 100, _THEN, {}, None, 1, 10, None, 0, "test", _THEN, _THEN, 0, 0, None)


class FakeContext:
    """What a handler gets for `ctx` in a test; `transaction` is the test's connection or session."""

    logger: Final = logging.LoggerAdapter(logging.getLogger("jobrunner.handler"), {})
    stopping = False

    def __init__(self, transaction: Any = None, *, cancelled: bool = False) -> None:
        self._transaction, self.cancelled = transaction, cancelled

    def connection(self) -> Any:
        """Return the driver's connection of the test."""
        return driver_connection(self._transaction)

    @contextmanager
    def chunk(self) -> Iterator[Any]:
        """Run a chunk in a savepoint of the test's transaction."""
        self.raise_if_cancelled()
        with self.connection().transaction():
            yield SimpleNamespace(connection=self.connection(), finish=lambda result=None: None)

    def step(self, name: str, function: Callable[[], object]) -> Any:
        """Call the function: nothing is stored, so each run takes all steps."""
        return json.loads(to_json(function(), f"the value of step {name!r}"))

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Do nothing: nobody watches."""

    def finish(self, session: Any, result: object = None) -> Any:
        """Answer as the session does, and do nothing: `run_due` ends the job."""
        return ask(session, NOTHING, "", lambda rows: None)

    def raise_if_cancelled(self) -> None:
        """Raise errors.Cancelled when the handler has to stop."""
        if self.cancelled:
            raise Cancelled("the test says so")


def call(handler: Handler | Kind[..., Any], payload: Mapping[str, Any], ctx: Any = None, /, **job: Any) -> Any:
    """Call a handler as a runner does, and return or raise what it does. `job` are fields of the job: attempts=3."""
    run = handler.handler() if isinstance(handler, Kind) else handler
    return run(_JOB._replace(payload=json.loads(dump(payload)), **job), ctx or FakeContext())


def enqueued(transaction: Any, kind: str | Kind[..., Any]) -> list[dict[str, Any]]:
    """Return the payloads of the pending jobs of a kind, in the order in which they were enqueued."""
    name = kind.job_kind if isinstance(kind, Kind) else kind
    return [json.loads(payload) for payload in ask(transaction, WAITING, dump([name]), list)]


def run_due(transaction: Any, handlers: Mapping[str, Handler]) -> list[Job]:
    """Run the jobs that are due, and those that they enqueue, in the test's transaction. Returns them.

    What a handler raises goes to the test. Other sessions see nothing of it as long as the test does not commit.
    """
    done: list[Job] = []
    while rows := ask(transaction, CLAIM, dump(list(handlers)), list):
        job = _job(json.loads(rows[0]))
        result: Any = handlers[job.job_kind](job, FakeContext(transaction))
        if isawaitable(result):
            asyncio.run(_awaited(result))
        ask(transaction, FINISH, dump([job.id, job.lease_no]), list)
        done.append(job)
    return done


async def _awaited(result: Any) -> Any:
    return await result


def _job(row: Mapping[str, Any]) -> Job:
    """Make the job of a claimed row."""
    hints = get_type_hints(Job)
    return Job(**{name: load(hints[name], row[name]) for name in Job._fields})
