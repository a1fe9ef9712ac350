"""The children that serve one database."""

import threading
from collections import Counter
from dataclasses import replace
from math import inf

import prometheus_client

from jobrunner.db.connect import Target
from jobrunner.db.lockout import LockoutError
from jobrunner.errors import JobrunnerError
from jobrunner.supervisor.buckets import SupervisorBuckets
from jobrunner.supervisor.config import Config, Database
from jobrunner.supervisor.crashing_kinds import CrashingKinds
from jobrunner.supervisor.messages import (
    MayFinish,
    Message,
    PutBack,
    RefundToken,
    Report,
    Started,
    TakeTokens,
    TakeUpTo,
    TenantRates,
)
from jobrunner.supervisor.shutdown import Shutdown
from jobrunner.supervisor.slot import Slot
from jobrunner.worker.metrics.meter import Meter, PrometheusMeter


class Group:
    """Answers their messages and keeps their metrics, which therefore survive the replacement of a child."""

    def __init__(self, config: Config, database: Database, limits: SupervisorBuckets, shutdown: Shutdown) -> None:
        self.database = database
        self.target = Target(database.dsn, pooler=True)  # works with or without one, so nothing has to be detected
        self.started: Started | None = None  # from the first child that got this far
        self.registry = prometheus_client.CollectorRegistry()
        self.meter = Meter()
        self.crashing_kinds = CrashingKinds()
        first_index = config.databases.index(database) * config.processes
        self.slots = [Slot(config, self, shutdown, first_index + each) for each in range(config.processes)]
        self.may_claim = threading.Event()
        self._shutdown = shutdown
        self._limits = limits
        self._lock = threading.Lock()
        self._processes = prometheus_client.Gauge(
            "mdm_jobs_processes", "Child processes that are running.", registry=self.registry
        )
        self._exits = prometheus_client.Counter(
            "mdm_jobs_process_exits_total", "Exits of child processes.", ["reason"], registry=self.registry
        )
        for reason in ("retired", "killed", "crashed"):
            self._exits.labels(reason)

    @property
    def startup_error(self) -> JobrunnerError | None:
        """Why no child has started yet, if one has failed."""
        return None if self.started else next((slot.error for slot in self.slots if slot.error), None)

    @property
    def detected_target(self) -> Target:
        """The target as its children use it, once one has started and has looked for a pooler."""
        return replace(self.target, pooler=self.started is None or self.started.is_pooled)

    @property
    def lockout(self) -> LockoutError | None:
        """Why only a restart of the command can help, once no child is left that could be running a handler.

        A child that is locked out exits by itself. While the supervisor can log in, a new child is enough.
        """
        logins = self.target.logins
        if self.database.name or not logins.is_refused or any(slot.children for slot in self.slots):
            return None
        errors = (slot.error for slot in self.slots)
        return next((error for error in errors if isinstance(error, LockoutError)), logins.lockout)

    def handle(self, message: Message) -> object:
        """Handle a child's message, and return the reply if it needs one."""
        match message:
            case Started():
                if message.waits_for_jobs:
                    self._shutdown.grace_seconds = inf
                with self._lock:
                    if self.started is None:
                        self.meter = PrometheusMeter(self.registry, message.kinds)
                        self.started = message
                if message.is_observed:
                    return self.may_claim.wait()
            case Report():
                for method, arguments in message.measurements:
                    getattr(self.meter, method)(*arguments)
            case TenantRates():
                self._limits.configure(self.database.name, message.limits)
            case TakeTokens():
                return self._limits.take(self.database.name, message.jobs)
            case RefundToken():
                self._limits.refund(self.database.name, message.tenant_id, message.job_kind, message.taken_at)
            case TakeUpTo():
                return self._limits.take_up_to(self.database.name, message.tenant_id, message.job_kind, message.count)
            case PutBack():
                self._limits.put_back(self.database.name, message.tenant_id, message.job_kind, message.count)
            case MayFinish():  # a running job may still enqueue work for all of them
                return all(slot.idle for slot in self.slots)
        return None

    def count_exit(self, reason: str) -> None:
        self._exits.labels(reason).inc()

    def update_gauges(self) -> None:
        workers = sum((slot.workers for slot in self.slots), Counter[str]())
        self.meter.workers(free=workers["free"], busy=workers["busy"], stuck=workers["stuck"])
        self._processes.set(sum(len(slot.children) for slot in self.slots))
