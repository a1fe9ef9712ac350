"""What a handler is to the package: its `job` argument, its type and its traits."""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from inspect import isfunction
from typing import Any, Final, NamedTuple, NoReturn, Protocol, cast
from uuid import UUID
from weakref import WeakKeyDictionary, WeakSet

from jobrunner.context import Context
from jobrunner.errors import PermanentError
from jobrunner.model.requirements import Need, needs

__all__ = [
    "Bulk",
    "ClaimedRow",
    "Context",
    "Handler",
    "Job",
    "Need",
    "Traits",
    "needs",
    "set_traits",
    "traits_of",
]

# The step that has, for each wait's name, the number of statements which have committed with it.
COMMITTED_WRITES: Final = "jobrunner.committed_writes"

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_decode: Final = json.JSONDecoder().raw_decode


class ClaimedRow(NamedTuple):
    """A claimed job before it is decoded. No value in it can fail to load, whatever the producer wrote.

    Times are seconds since 1970-01-01 UTC (a timestamp of -infinity is -inf), payload and context are JSON texts.
    """

    id: int
    lease_no: int
    job_kind: str
    tenant_id: str | None
    priority: int
    available_epoch: float
    payload: str | None  # None: too large to come with the claim
    context: str | None
    attempts: int
    max_attempts: int
    idempotency_key: str | None
    key_no: int
    claimed_by: str
    claimed_epoch: float
    created_epoch: float
    releases: int
    recoveries: int
    run_alone: bool
    last_error: str | None
    limited: bool = False  # it holds a lock key, or counts towards a concurrency limit
    history: str | None = None  # the brief form of mdm.get_history, if it may have waited
    lock_key: str | None = None


class Job(NamedTuple):
    """The job that is running. A handler receives it by naming a parameter `job`.

    Attributes:
        id: The number that `enqueue` returned. It is the same in every attempt.
        lease_no: Identifies this attempt's claim, for the SQL functions that complete a job.
        job_kind: The name of the kind.
        tenant_id: The job's tenant, if it has one.
        priority: Lower numbers run first.
        available_at: When this attempt became due.
        payload: The arguments as stored, in JSON's types.
        context: The `context` option, with trace headers if there are any.
        attempts: The number of this attempt, starting at 1.
        max_attempts: How many attempts the job gets.
        idempotency_key: The `key` option.
        key_no: Counts the jobs that have had this key, starting at 0.
        claimed_by: The ID of the runner.
        claimed_at: When this attempt was claimed.
        created_at: When the job was enqueued.
        releases: How often the job was released without using an attempt. All its waits count as one, and giving way
            restarts the count.
        recoveries: How often the job was recovered from a dead runner.
        last_error: The error of the last failed attempt.

    Example:
        @jobs.handler
        def ship_order(job: Job, order_id: int):
            last_chance = job.attempts == job.max_attempts
    """

    id: int
    lease_no: int
    job_kind: str
    tenant_id: UUID | None
    priority: int
    available_at: datetime
    payload: dict[str, Any]
    context: Any
    attempts: int
    max_attempts: int
    idempotency_key: str | None
    key_no: int
    claimed_by: str
    claimed_at: datetime
    created_at: datetime
    releases: int
    recoveries: int
    last_error: str | None

    @classmethod
    def from_row(cls, row: ClaimedRow) -> Job:
        """Build the job; raises PermanentError when Python cannot hold the payload."""
        # This runs for every job, and unpacking is cheaper than reading the fields by name.
        (
            job_id, lease_no, job_kind, tenant_id, priority, available, payload, context, attempts, max_attempts,
            key, key_no, claimed_by, claimed, created, releases, recoveries, _, last_error, _, _, _,
        ) = row  # fmt: skip
        available_at = _instant(available)
        fields = (
            job_id,
            lease_no,
            job_kind,
            _tenant(tenant_id) if tenant_id is not None else None,
            priority,
            available_at,
            _parsed(payload or "null"),
            _parsed(context) if context is not None else None,
            attempts,
            max_attempts,
            key,
            key_no,
            claimed_by,
            _claim_instant(claimed),
            available_at if created == available else _instant(created),
            releases,
            recoveries,
            last_error,
        )
        return tuple.__new__(cls, fields)


class JobPayload(NamedTuple):
    """The part of a `Job` that a handler's arguments are read from. It takes a third of the time to build."""

    payload: dict[str, Any]
    max_attempts: int
    last_error: str | None = None

    @classmethod
    def from_row(cls, row: ClaimedRow) -> JobPayload:
        """Parse the payload; raises PermanentError when Python cannot hold it."""
        return tuple.__new__(cls, (_parsed(row.payload or "null"), row.max_attempts, row.last_error))


Handler = Callable[[Job, Context], object]  # its result; an async one returns an awaitable

# While a handler is called as a function, `Kind.new` adds its kind here, so that a wait can run the child.
DESCRIBED: Final[ContextVar[dict[str, Callable[[], Handler]] | None]] = ContextVar("described", default=None)


class Run(Protocol):
    """What the check of an argument needs of the attempt whose handler passes it."""

    _workflow: Any  # None until its first step or wait

    @property
    def workflow(self) -> Any:
        """Its steps and waits, with their history as far as that has been loaded."""

    def _stop(self, error: Exception) -> NoReturn:
        """End the run with an error, even if the handler catches that."""


CURRENT_RUN: Final[ContextVar[Run | None]] = ContextVar("current_run", default=None)

# The handlers for which a JobPayload suffices. An attribute would not do: functools.wraps copies it to a wrapper.
PAYLOAD_HANDLERS: Final[WeakSet[Handler]] = WeakSet()
# Likewise for our own wrappers, each with the function whose result it passes on.
RESULT_SOURCES: Final[WeakKeyDictionary[Handler, Callable[..., Any]]] = WeakKeyDictionary()


def job_builder(handler: Handler) -> Callable[[ClaimedRow], Job]:
    """Return the function that builds this handler's first argument."""
    if isfunction(handler) and handler in PAYLOAD_HANDLERS:  # other callables may not be hashable
        return cast("Callable[[ClaimedRow], Job]", JobPayload.from_row)
    return Job.from_row


@dataclass(frozen=True, slots=True)
class Bulk:
    """How the jobs of a kind are gathered into calls."""

    size: int
    wait_seconds: float


@dataclass(frozen=True, slots=True)
class QueuePlace:
    """How a queue competes with the other queues of its runner."""

    turn: str  # queues with different names here take turns
    rank: int = 0  # among the queues that share a turn, the lowest with due jobs goes first
    priority: int | None = None  # it competes with this priority, whatever its jobs have


@dataclass(frozen=True, slots=True)
class Traits:
    """All that the package knows of a handler, beyond how to call it. A plain function has the defaults.

    Read them with `traits_of`, and write them with `set_traits`. Each is stored as an attribute of the same name, so
    `functools.wraps` carries it over to a wrapper. Fields are typed `Any` if their class is in a higher layer.
    """

    # What registration writes.
    kind_settings: Mapping[str, Any] | None = None  # None: the kind is not registered from the code
    kind_schedule: Mapping[str, Any] | None = None
    kind_limits: Sequence[Any] = ()  # each a `settings.SharedLimit` that its `Jobs` declares, joined or not
    kind_prefix: str = ""  # what its `Jobs` puts before the name of each kind
    retired_kinds: Sequence[str] = ()  # registration drops their schedules, and cancels their waiting jobs
    application: Any = None  # a `deploy.applications.Application`, which registration records
    unannotated_on_death: str | None = None  # the kind of its `on_death` handler, if that gets `dead` as a dict

    # Which runners serve it.
    kind_queue: str | None = None  # the label that --queues selects
    needs: Need | None = None
    is_optional: bool = False  # a runner leaves the kind out if the database lacks it
    joins_any_kind: bool = False  # like `joins_any_queue`, also under --kinds; it runs last, so it needs no turn

    # How a runner calls it.
    kind_bulk: Bulk | None = None
    kind_lifespans: Sequence[Any] = ()  # each a `lifespan.Lifespan`
    cleanup_seconds: float | None = None  # how long it may take to stop after a cancellation
    may_hang: bool = False  # so its jobs get only some of a runner's workers; see `worker.claim.sharing.reserve`
    starts_for_free: bool = False  # its jobs take no token of the runner's rates; it pays with `ctx.local_tokens`

    # Only the Celery integration sets these.
    lifecycle: Any = None  # a `cli.run.lifecycle.Lifecycle`, which is told when the command starts and stops
    owns_process: Callable[[Any], None] | None = None  # see `cli.run.main_thread`; it gets the `RunnerConfig`
    # Gets the handler and the names in --queues that no handler has, and returns handlers for those queues.
    serve_queues: Callable[[Handler, Collection[str]], dict[str, Handler]] | None = None
    clash_remedy: str | None = None  # the advice if two handlers of its sort have one kind
    joins_any_queue: bool = False  # --queues selects it together with any handler that has the same `lifecycle`
    place_of_queue: Callable[[str], QueuePlace] | None = None  # see `worker.claim.sharing.queue_turns`


_TRAIT_DEFAULTS: Final = {each.name: each.default for each in fields(Traits)}


def traits_of(handler: object) -> Traits:
    """Return the traits of a handler or a `Kind`."""
    found: dict[str, Any] = {name: getattr(handler, name, default) for name, default in _TRAIT_DEFAULTS.items()}
    return Traits(**found)


def set_traits(handler: object, traits: Traits) -> None:
    """Give a handler those of the traits that differ from their defaults. It keeps its others."""
    for name, default in _TRAIT_DEFAULTS.items():
        if getattr(traits, name) != default:
            vars(handler)[name] = getattr(traits, name)


def _instant(epoch_seconds: float) -> datetime:
    """Turn seconds since 1970 into a datetime in UTC, clamped to the range of datetime."""
    try:
        return _EPOCH + timedelta(seconds=epoch_seconds)  # on Windows, fromtimestamp has a narrower range
    except OverflowError:
        edge = datetime.min if epoch_seconds < 0 else datetime.max
        return edge.replace(tzinfo=UTC)


_claim_instant = lru_cache(maxsize=8)(_instant)  # the jobs of one claim share it
_tenant = lru_cache(maxsize=1024)(UUID)


def _parsed(text: str) -> Any:
    """Parse JSON; jsonb may hold numbers and depths that Python refuses: such a job can never run."""
    try:
        return _decode(text)[0]
    except (ValueError, RecursionError) as error:
        raise PermanentError(f"the payload cannot be read: {error}") from None
