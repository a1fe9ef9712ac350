"""The supervisor's main thread: starts and stops all children, and combines their totals and metrics."""

import logging
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from time import sleep
from typing import Final

from jobrunner.db.connect import Target
from jobrunner.errors import ConnectError, JobrunnerError, UnfinishedError
from jobrunner.process.launcher import reworded
from jobrunner.process.logs import event
from jobrunner.supervisor.buckets import SupervisorBuckets
from jobrunner.supervisor.config import Config
from jobrunner.supervisor.group import Group
from jobrunner.supervisor.maintenance import maintain
from jobrunner.supervisor.shutdown import Shutdown
from jobrunner.supervisor.slot import UNFINISHED
from jobrunner.supervisor.watcher import EXIT_SECONDS
from jobrunner.worker.config import Mode
from jobrunner.worker.metrics.databases import ByDatabase
from jobrunner.worker.metrics.exporter import Export, Health, gauges, make_registry, served
from jobrunner.worker.reporter import Totals

TICK_SECONDS: Final = 0.1
ABANDON_SECONDS: Final = EXIT_SECONDS + 2  # after the grace period; a slot that is still busy hangs on the database


class Supervisor:
    """Call `start`, then `run`. The children die with this process."""

    def __init__(self, config: Config) -> None:
        limits = SupervisorBuckets(config.caps)
        self._config = config
        self._shutdown = Shutdown(config.grace_seconds)
        self._groups = [Group(config, database, limits, self._shutdown) for database in config.databases]
        self._slots = [slot for group in self._groups for slot in group.slots]
        self._failure: JobrunnerError | None = None  # why it has begun to shut down by itself

    @property
    def totals(self) -> Totals:
        total = sum((slot.outcomes for slot in self._slots), Counter[str]())
        return Totals(total["done"], total["failed"], total["released"], total["dead"], total["lost"])

    @property
    def observed(self) -> Target | None:
        """The database of a child whose handlers listen to the command's events. It claims nothing before `run`."""
        observed = (group for group in self._groups if group.started and group.started.is_observed)
        return next((group.detected_target for group in observed), None)

    @contextmanager
    def exporting(self, export: Export | None) -> Iterator[None]:
        """Serve the metrics and probes during a with block."""
        with ExitStack() as stack:
            if export is not None:
                for group in self._groups:
                    collector = gauges(group.target, tenant_label=export.tenant_label, database=group.database.name)
                    group.registry.register(stack.enter_context(collector))
                registry = make_registry()
                registry.register(ByDatabase({group.database.name: group.registry for group in self._groups}))
                stack.enter_context(served(export.host, export.port, registry, Health(self._is_alive, self._is_ready)))
            yield

    def start(self) -> int:
        """Start the children, wait until each database has been tried, and return the number of due jobs.

        Raises the first error if no database can be served, unless one that has a name may still come up.
        """
        event(logging.INFO, "supervisor_started", processes=len(self._slots))
        for slot in self._slots:
            slot.start()
        for group in self._groups:
            threading.Thread(target=maintain, args=(group,), name="maintenance", daemon=True).start()
        while not self._shutdown.requests and not all(group.started or group.startup_error for group in self._groups):
            self._tick()
        errors = [self._fatal_error(group) for group in self._groups]
        if errors[0] and all(errors):
            self.stop()
            self._wait(lambda totals: None)
            raise errors[0]
        return sum(group.started.due_jobs for group in self._groups if group.started)

    def run(self, watch: Callable[[Totals], None]) -> None:
        """Wait until all children have finished. Raises the error of one that could not complete its work."""
        self._wait(watch)
        if self._failure:
            raise self._failure
        for group in self._groups:
            for slot in group.slots:
                if slot.error and (isinstance(slot.error, UnfinishedError) or not self._shutdown.requests):
                    raise _named(slot.error, group)

    def stop(self) -> None:
        """Begin a graceful shutdown; a second call ends the grace period. Safe in a signal handler."""
        self._shutdown.request()

    def _wait(self, watch: Callable[[Totals], None]) -> None:
        for group in self._groups:
            group.may_claim.set()
        while not all(slot.finished for slot in self._slots):
            if self._shutdown.overdue_seconds > ABANDON_SECONDS:
                raise UnfinishedError(UNFINISHED)
            self._tick()
            self._stop_if_children_cannot_start()
            self._stop_if_locked_out()
            watch(self.totals)

    def _tick(self) -> None:
        sleep(TICK_SECONDS)
        if not all(slot.is_alive() or slot.finished for slot in self._slots):
            raise JobrunnerError("a thread of the supervisor died, see the log: start the runner again")
        for group in self._groups:
            group.update_gauges()

    def _stop_if_children_cannot_start(self) -> None:
        """Shut down, so that a service manager restarts the command.

        A database that has never been served is no reason while others are: a restart would not cure it.
        """
        if self._config.mode is not Mode.SERVE or self._shutdown.requests:
            return
        errors = {group: slot.error for group in self._groups for slot in group.slots if slot.restarts.keep_failing}
        for group, error in errors.items():
            if error and (group.started or len(errors) == len(self._groups)):
                self._give_up(group, error, type(error)(f"new processes keep failing to start: {error}"))
                return

    def _stop_if_locked_out(self) -> None:
        for group in self._groups:
            error = group.lockout
            if error and not self._shutdown.requests:
                self._give_up(group, error, error)

    def _give_up(self, group: Group, cause: JobrunnerError, failure: JobrunnerError) -> None:
        self._failure = _named(failure, group)
        event(logging.ERROR, "supervisor_giving_up", database=group.database.name, error=reworded(str(cause)))
        self.stop()

    def _fatal_error(self, group: Group) -> JobrunnerError | None:
        error = group.startup_error
        awaited = isinstance(error, ConnectError) and group.database.name and self._config.mode is Mode.SERVE
        return _named(error, group) if error and not awaited else None

    def _is_alive(self) -> bool:
        return all(slot.healthy for slot in self._slots)

    def _is_ready(self) -> bool:
        return not self._shutdown.requests and all(any(slot.ready for slot in group.slots) for group in self._groups)


def _named(error: JobrunnerError, group: Group) -> JobrunnerError:
    name = group.database.name
    return type(error)(f"database {name}: {error}") if name else error
