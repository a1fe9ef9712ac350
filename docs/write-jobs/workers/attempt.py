"""One run of a handler: its transaction, its steps and waits, and the report of its outcome."""

import json
import logging
import threading
from collections import Counter
from collections.abc import Callable
from typing import Any

import psycopg
from job_database import SET_UP, JobConnection, SavepointConnection

CAUGHT_ERRORS = "jobrunner.caught_errors"  # a step that keeps the errors of other steps
NEEDS_REPAIR = "jobrunner.needs_repair"  # a step that tells a stop for a repair from a death
TRANSIENT = ("08", "25006", "40", "53", "55P03", "57")  # SQLSTATEs that a new connection or another try may cure
BAD_ARGUMENT = ("MJ005", "MJ007", "22")
SAVE_STEPS = "select mdm.save_steps(array[%s::bigint], array[%s::bigint], array[%s::jsonb])"


class PermanentError(Exception):
    """Sends the job to the dead letter queue without further attempts."""

    retryable = False


class WaitFailed(PermanentError):
    """A child is dead or cancelled, or the wait has timed out."""

    def __init__(self, name: str, outcomes: list[dict[str, Any]]) -> None:
        super().__init__(f"wait {name!r} ended with {sorted({each['status'] for each in outcomes})}")
        self.outcomes = outcomes


class StepFailed(Exception):
    """Stands for any error of a step, so that every run of a workflow can get the same one."""

    def __init__(self, text: str, retryable: bool) -> None:
        super().__init__(text)
        self.retryable = retryable


class Waiting(BaseException):
    """Ends a run at a wait. `except Exception` does not catch it."""


class Attempt:
    """Handlers use `db`, `connect`, `stop`, `step`, `wait` and `progress`, from one thread at a time."""

    def __init__(self, job: Any, db: JobConnection) -> None:
        self.job = job
        self.connection = db
        self.stop = threading.Event()
        self.final_steps: dict[str, Any] = {}  # saved with the outcome
        self._end: BaseException | None = None  # decides the outcome, whatever the handler does next
        self._caught: dict[str, Any] | None = None
        self._calls: Counter[str] = Counter()
        self._steps: set[str] = set()  # those that are running or have succeeded
        self._waits: set[str] = set()
        self._open_steps = 0
        self._must_connect = False
        self._has_begun = False  # whether the handler has used the database since the last commit

    @property
    def db(self) -> JobConnection:
        """The job's transaction, which begins on first use. It commits with the step, or else with the completion."""
        self._check()
        if not self._has_begun:
            if self._has_transaction():  # a cursor that the handler has made itself has begun it
                self.connection.send(SET_UP)
            else:
                self._retry(lambda: self.connection.send(SET_UP))
            self._has_begun = True
            self.connection.begin = lambda: self.db
            self.connection.refuse = self._refuse
        return self.connection

    def connect(self) -> SavepointConnection:
        """Return a connection for an ORM. Its rollback undoes only its own writes."""
        return SavepointConnection(lambda: self.db)

    def step(self, name: str, work: Callable[[], Any]) -> Any:
        """Call `work` and save its value, unless an earlier run has. Raises StepFailed."""
        if name in ("progress", "result") or name.startswith("attempt ") or not 0 < len(name.encode()) <= 200:
            raise PermanentError(f"a step cannot be called {name!r}: use progress(), return a result, or rename it")
        self._end_reading()
        if name in self._steps:
            self.final_steps[NEEDS_REPAIR] = True
            self._end = PermanentError(f"step {name!r} is used twice: rename its later calls, and replay the job")
            raise self._end
        if self._caught is None:
            self._caught = json.loads(self._commit("save_step_text", CAUGHT_ERRORS) or "{}")
        self._calls[name] += 1
        call = f"{name} {self._calls[name]}"  # a loop may try a step again
        if call in self._caught:
            raise StepFailed(*self._caught[call])
        saved = self._commit("save_step_text", name)  # without a value, it reads
        self._steps.add(name)
        if saved is None:
            self._open_steps += 1
            try:
                text = encode(work())
                self._check()
                saved = self._commit("save_step_text", name, text)
            except Exception as error:
                self._steps.remove(name)
                had_transaction = self._has_transaction()
                self._rollback()
                if had_transaction and self.connection.closed:
                    self._end = ConnectionError(f"step {name!r} has lost its connection: {describe(error)}")
                self._check()  # what ends the run is not the step's failure, so the handler must not compensate for it
                self._caught[call] = [describe(error), getattr(error, "retryable", True)]
                raise StepFailed(*self._caught[call]) from error
            finally:
                self._open_steps -= 1
        return json.loads(saved)

    def wait(self, name: str, items: list[dict[str, Any]], timeout: str | None = None) -> list[dict[str, Any]]:
        """Return the outcomes of jobs, signals or a sleep, or else end this run. Raises WaitFailed."""
        if name in self._waits or self._open_steps:
            raise PermanentError(f"wait {name!r} is used twice, or inside a step")
        self._waits.add(name)
        self._end_reading()
        query = "select (select outcomes from mdm.get_waits(%s, %s) where name = %s)"
        outcomes: list[dict[str, Any]] | None = self._commit(query, name) if items else []
        if outcomes is None:
            self._end = Waiting(name, json.dumps(items), timeout)
            raise self._end
        if any(each["status"] != "done" for each in outcomes):
            raise WaitFailed(name, outcomes)
        return outcomes

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        """Show the job's progress. The next heartbeat saves it."""
        self.final_steps["progress"] = json.loads(encode({"done": done, "total": total, "note": note}))

    def abort(self) -> None:
        """Tell the handler to stop, end its query, and free its locks."""
        self.stop.set()
        if self._has_begun:
            self.connection.interrupt()

    def run(self, handler: Callable[[Any, Attempt], Any]) -> None:
        try:
            try:
                result = handler(self.job, self)
            except BaseException:
                if self._end is None:
                    raise
            if isinstance(self._end, Waiting):
                self._suspend(*self._end.args)
            else:
                self._check()
                self._finish(result)
        except BaseException as error:
            logging.exception("job %s failed", self.job.id)
            if self.stop.is_set():  # the lease has ended, or the worker is about to release the job
                self._rollback()
                return
            retryable = bool(getattr(error, "retryable", True))
            try:
                self.report("fail_job", describe(error), retryable)
            except Exception:  # the database may lack a character of the text
                self.report("fail_job", ascii(describe(error)), retryable)
        finally:
            self._end = RuntimeError("the handler has returned")

    def report(self, function: str, *arguments: Any) -> None:
        """End the attempt without its writes, unless it has ended already."""
        self._rollback()
        self.final_steps = {name: each for name, each in self.final_steps.items() if name in ("progress", NEEDS_REPAIR)}
        try:
            self._commit(function, *arguments, is_final=True)
        except psycopg.Error as error:
            if error.sqlstate != "MJ001":
                raise

    def _finish(self, result: Any) -> None:
        try:
            if result is not None:
                self.final_steps["result"] = json.loads(encode(result))
        except PermanentError as error:  # the work is done, and must not be repeated
            self.final_steps["jobrunner.dropped_result"] = describe(error)
        self._commit("finish_job", is_final=True)

    def _suspend(self, name: str, items: str, timeout: str | None) -> None:
        self._rollback()
        if self._caught:
            self.final_steps[CAUGHT_ERRORS] = self._caught
        try:
            self._commit("wait_for_jobs", name, items, timeout, is_final=True)
        except psycopg.Error as error:
            if (error.sqlstate or "").startswith(BAD_ARGUMENT):
                raise PermanentError(f"wait {name!r} was refused: {error}") from error
            raise

    def _check(self) -> None:
        if self._end is not None:
            raise self._end
        if self.stop.is_set():
            raise RuntimeError("the job was cancelled, has timed out or must leave this worker")

    def _refuse(self, reason: str) -> Exception:
        self._end = PermanentError(reason)
        return self._end

    def _has_transaction(self) -> bool:
        """A connection that broke under the handler has one: its writes are lost, so the run must fail."""
        return self._has_begun or not (self._must_connect or self.connection.is_idle())

    def _end_reading(self) -> None:
        self._check()
        if self._has_transaction():
            self.db.unlock()
            if self.connection.send("select from pg_current_xact_id_if_assigned() x where x is not null").rowcount:
                raise self._refuse("a later run would repeat a write before a step or wait: put it in a step")
            self.connection.send("commit")
            self._has_begun = False

    def _commit(self, function: str, *arguments: Any, is_final: bool = False) -> Any:
        """Call a function, or run a query, with the job's ID and lease number. Commit, and return its value."""
        key = [self.job.id, self.job.lease_no]
        query = function if " " in function else f"select mdm.{function}(%s, %s{', %s' * len(arguments)})"

        def send() -> Any:
            if is_final and self.final_steps:
                self.connection.send(SAVE_STEPS, [*key, json.dumps(self.final_steps)])
            [[value]] = self.connection.send(query, [*key, *arguments])
            self.connection.send("commit")
            return value

        if not self._has_transaction():
            return self._retry(send)
        self.db.unlock()
        self._has_begun = False
        try:
            return send()  # only once, because nobody can send the handler's writes again
        except psycopg.Error as error:
            if self.connection.closed:  # they may have committed
                self._end = error
            raise

    def _retry[Value](self, send: Callable[[], Value]) -> Value:
        """Wait out an outage. The lease makes each call safe to repeat."""
        while True:
            try:
                if self._must_connect:
                    self.connection = JobConnection.open()
                    self._must_connect = False
                return send()
            except psycopg.Error as error:
                is_transient = self.connection.closed or (error.sqlstate or "").startswith(TRANSIENT)
                self._disconnect()
                if not is_transient or self.stop.wait(1):
                    raise
                logging.warning("job %s: trying again after %s", self.job.id, error)

    def _rollback(self) -> None:
        self._has_begun = False
        self.connection.owner = None
        self.connection.was_rolled_back = False
        try:
            self.connection.send("rollback")
        except psycopg.Error:
            self._disconnect()

    def _disconnect(self) -> None:
        self.connection.disconnect()
        self._must_connect = True


def encode(value: Any) -> str:
    """Return the JSON text of a step's value or a result."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False)
        if len(text.encode()) > 2**20 or "\\u0000" in text.replace("\\\\", ""):
            raise ValueError("it exceeds 1 MiB or has a NUL character")
    except (TypeError, ValueError) as error:
        raise PermanentError(f"a value cannot be saved: {error}") from error
    return text


def describe(error: BaseException, depth: int = 5) -> str:
    """Return an error's text, without what PostgreSQL cannot store. Its causes come first: a long text is cut off."""
    if isinstance(error, StepFailed):
        return str(error)
    text = f"{type(error).__name__}: {error}".replace("\0", "").encode(errors="replace").decode()
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    if isinstance(error, BaseExceptionGroup):
        cause = error.exceptions[0]
    return f"{describe(cause, depth - 1)}\nwhich caused {text}" if cause and depth else text
