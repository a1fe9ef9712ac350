"""What the database, the handlers and the driver have recorded. All times are Unix times of one machine."""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Any, Final

from chaos.swarm.app import LOG_FILE
from chaos.swarm.driver import Driver
from chaos.swarm.features import SHARED_LIMIT
from chaos.swarm.plan import Json

LAG_SECONDS: Final = 0.3  # from a commit's timestamp until every session sees it, on a busy machine
VERSIONS: Final = """
    select j.id, j.job_kind as kind, j.tenant_id::text as tenant, j.payload, j.lock_key, j.idempotency_key as key,
      j.key_no, j.lease_no, j.attempts, j.recoveries, coalesce(j.last_error, '') as last_error,
      case when v.is_deleted then 'deleted' else j.status::text end as status,
      extract(epoch from j.available_at)::float as available_at,
      j.available_at = mdm._waiting_time() as is_waiting,
      v.xid::text,
      extract(epoch from v.began)::float as began,
      extract(epoch from v.at)::float as at,
      coalesce(extract(epoch from pg_xact_commit_timestamp(v.xid::xid))::float, 'infinity') as committed
    from swarm.version v
    cross join jsonb_populate_record(null::mdm.aa_job, v.job) j
    order by v.no
"""


@dataclass
class Version:
    """A job's row after one change."""

    id: int
    kind: str
    tenant: str | None
    payload: Json
    lock_key: str | None
    key: str | None
    key_no: int  # counts the jobs of one key
    lease_no: int | None
    attempts: int
    recoveries: int
    last_error: str
    status: str  # or "deleted"
    available_at: float
    is_waiting: bool  # for children, a signal or its batch
    xid: str  # the transaction
    began: float  # when the statement began
    at: float  # when it changed the row
    committed: float
    until: float = inf  # when the row changed again
    previous: Version | None = field(default=None, repr=False, compare=False)

    @property
    def uid(self) -> int:
        """Reactions are not in the plan, and have 0."""
        return int(self.payload.get("uid", 0))

    @property
    def program(self) -> list[Json]:
        """A reaction makes one write."""
        return list(self.payload.get("program", [{"do": "write"}]))

    @property
    def successor(self) -> Json | None:
        return next((each["successor"] for each in self.program if each["do"] == "continue_with"), None)

    @property
    def former_status(self) -> str | None:
        return self.previous.status if self.previous else None

    @property
    def is_unfinished(self) -> bool:
        return self.status in ("pending", "running")

    @property
    def has_succeeded(self) -> bool:
        """A superseded job is done too, although its handler did not succeed."""
        return self.status == "done" and not self.last_error.startswith("superseded by")

    @property
    def has_expired(self) -> bool:
        return self.status == "failed" and self.last_error.startswith("expired")

    @property
    def is_failure(self) -> bool:
        """Whether this change ended an unfinished job in any way but `done`."""
        return self.former_status in ("pending", "running") and self.status in ("dlq", "failed", "deleted")

    @property
    def full_key(self) -> Hashable:
        return (self.tenant, self.kind, self.key)

    @property
    def full_lock_key(self) -> Hashable:
        return (self.tenant, self.lock_key) if self.lock_key else None


@dataclass(frozen=True, slots=True)
class LogLine:
    """Something that a handler did."""

    at: float
    job_id: int
    lease_no: int
    what: str  # "started", "stepped", "waited", "failing", "finishing", and at the end "returned" or "raised"
    uid: int = 0
    place: int = 0
    seen: Any = None  # the answer of a step or wait
    error: str = ""  # the name of a planned error


@dataclass(slots=True)
class Run:
    """A job's time in its handler. If the process was killed, it ends with the handler's last line.

    If the handler finishes the job itself, it ends just before that commit, which frees the job's key and slots.
    """

    claim: Version
    start: float
    end: float
    has_returned: bool = False
    is_finishing: bool = False


class History:
    def __init__(self, driver: Driver) -> None:
        self.cluster = driver.cluster
        self.plan = driver.app.plan
        self.events = driver.events
        self.has_settled = not driver.problems

        self.versions = [Version(*row) for row in self.cluster.rows(VERSIONS)]
        self.jobs = grouped(self.versions, lambda version: version.id)  # each job's versions, oldest first
        for versions in self.jobs.values():
            for previous, version in pairwise(versions):
                version.previous = previous
                previous.until = version.at
        self.inserts = [versions[0] for versions in self.jobs.values()]
        self.transitions = [each for each in self.versions if each.former_status not in (None, each.status)]
        # By lease number, the versions with which each attempt began and ended.
        self.claims = {each.lease_no: each for each in self.transitions if each.status == "running"}
        self.endings = {
            each.previous.lease_no: each
            for each in self.transitions
            if each.previous and each.former_status == "running"
        }
        self.replays = Counter(
            each.id for each in self.transitions if each.former_status in ("dlq", "failed") and each.status == "pending"
        )

        lines = (driver.app.folder / LOG_FILE).read_text().splitlines()
        self.log = [LogLine(**json.loads(line)) for line in lines]
        self.runs = self._find_runs()
        self.purged_tenants = {each.tenant for each in self.events if each.do == "purge" and each.has_committed} - {
            None
        }
        self._happened = {event.do for event in self.events} | {line.error for line in self.log}
        self._changes = grouped(
            (event for event in self.events if event.change and not event.rolls_back),
            lambda event: event.change and event.change[:2],
        )

    def _find_runs(self) -> list[Run]:
        runs = []
        latest: dict[int, Run] = {}  # a bulk call that is split runs a job several times under one lease
        for line in self.log:
            if line.lease_no not in self.claims:  # a crash of the server can lose a claim
                continue
            if line.what == "started":
                latest[line.lease_no] = Run(self.claims[line.lease_no], line.at, line.at)
                runs.append(latest[line.lease_no])
            else:
                run = latest[line.lease_no]
                run.end = run.end if run.is_finishing else line.at
                run.is_finishing = run.is_finishing or line.what == "finishing"
                run.has_returned = line.what == "returned"
        return runs

    def lines(self, *whats: str) -> list[LogLine]:
        return [line for line in self.log if line.what in whats]

    def last_version(self, job_id: int) -> Version:
        """The job as it is, or as it was before its deletion."""
        return next(version for version in reversed(self.jobs[job_id]) if version.status != "deleted")

    def inserted_successors(self, done: Version) -> list[Version]:
        """The new jobs for this job's `continue_with`. Runs of a schedule that finish together each get all."""
        if not (done.has_succeeded and done.successor):
            return []
        return [job for job in self.inserts if (job.xid, job.uid) == (done.xid, done.successor["uid"])]

    def has_waited_or_continued(self, job: Version) -> bool:
        """Whether the job is a successor, or had begun a wait by this version."""
        has_waited = any(each.is_waiting and each.at <= job.at for each in self.jobs[job.id])
        return has_waited or any(each.successor and each.successor["uid"] == job.uid for each in self.inserts)

    def had(self, *names: str) -> bool:
        """Whether any of these actions, faults or planned errors happened."""
        return not self._happened.isdisjoint(names)

    def had_between(self, since: float, until: float, *names: str) -> bool:
        return any(event.do in names and event.began < until and event.ended > since for event in self.events)

    def values(self, name: str, setting: str, since: float = -inf, until: float = inf) -> set[Any]:
        """Every value that a setting of a kind or of the shared limit may have had in a period. None is "not set"."""
        changes = self._changes[name, setting]
        # A value is ruled out if a change that began after it had certainly replaced it before the period.
        replaced_at = max((each.began for each in changes if each.has_committed and each.ended < since), default=-inf)
        values = {
            each.change.value for each in changes if each.change and each.began <= until and each.ended >= replaced_at
        }
        if replaced_at == -inf:
            values.add(self.declared(name, setting))
        return values

    def declared(self, name: str, setting: str) -> Any:
        if name == SHARED_LIMIT:
            return self.plan["shared_limit"].get(setting)
        return self.plan["kinds"].get(name, {}).get("settings", {}).get(setting)

    def limits_of(self, kind: str, since: float = -inf, until: float = inf) -> list[str]:
        """The kind, and the shared limit if the kind belonged to it for the whole period."""
        return [kind, SHARED_LIMIT] if self.values(kind, "shared_limit", since, until) == {SHARED_LIMIT} else [kind]


def grouped[T](items: Iterable[T], key: Callable[[T], Any]) -> defaultdict[Any, list[T]]:
    groups = defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return groups
