"""What producers and operators do. Every action uses the public API; only the choice of a job reads the tables."""

from time import time
from typing import Any, Final

from psycopg.types.json import Jsonb

from chaos.swarm.app import App
from chaos.swarm.cluster import OPERATOR, Cluster
from chaos.swarm.event import Change, Event
from chaos.swarm.features import REACTION, SHARED_LIMIT, SIGNALS
from chaos.swarm.program import SIGNAL_VALUE

OWN_TRANSACTIONS: Final = ("cleanup", "migrate")  # these actions commit by themselves
EXCLUSIVE: Final = "exclusive"  # the name of each tenant's schedule with overlap=False
# Conditions by which an operator chooses a job.
ANY: Final = "true"
PENDING: Final = "status = 'pending'"
RUNNING: Final = "status = 'running'"
WAITING: Final = "id in (select job_id from mdm.v_job_wait)"
UNSUCCESSFUL: Final = "status in ('dlq', 'failed')"
REPORTS: Final = (
    "explain_job(%(id)s)",
    "explain_replay(array[%(id)s::bigint])",
    "job_timeline(%(id)s)",
    "get_job(%(id)s)",
    "job_metrics()",
    "job_stats()",
    "v_job_health",
    "v_job_counts",
    "v_job_dlq",
    "v_job_running",
    "v_job_schedule",
    "v_job_shared_limit",
)


class Actions:
    """The actions for one event. Its `do` names a method, whose return value becomes its `result`."""

    def __init__(self, app: App, cluster: Cluster, event: Event) -> None:
        self.app = app
        self.jobs = app.jobs
        self.cluster = cluster
        self.event = event
        self.conn = cluster.connection(OPERATOR)

    # -- producers

    def enqueue(self) -> Any:
        return self.jobs.enqueue_many(self.conn, self._new_jobs())

    def batch(self) -> Any:
        callback = self.app.new(self.event.callback, self.event.tenant)
        return self.jobs.enqueue_batch(self.conn, self._new_jobs(), then=callback)

    def schedule(self) -> str:
        [job] = self._new_jobs()
        name = self._choose_schedule()
        self.jobs.schedules.set(self.conn, name, "2s", job, min_interval="1s", overlap=name != EXCLUSIVE)
        return name

    def run_schedule(self) -> Any:
        return self.jobs.schedules.run(self.conn, self._choose_schedule(), tenant_id=self.event.tenant)

    def send_signal(self) -> None:
        """Send a signal to a waiting job, or to whichever job of the tenant waits for it."""
        event = self.event
        name = event.random.choice(SIGNALS)
        if event.random.random() < 0.5:
            self.jobs.signal(self.conn, name, SIGNAL_VALUE, keep=event.seconds, tenant_id=event.tenant)
        elif job_id := self._choose_job(WAITING):
            self.jobs.signal(self.conn, name, SIGNAL_VALUE, keep=event.seconds, to=job_id)

    # -- operators, on jobs

    def cancel(self) -> Any:
        return self._on_one_job("stop_job", RUNNING, RUNNING, PENDING, WAITING, ANY)

    def discard(self) -> Any:
        return self._on_one_job("discard_job", PENDING, UNSUCCESSFUL)

    def replay(self) -> Any:
        return self._on_one_job("replay_job", UNSUCCESSFUL)

    def run_now(self) -> Any:
        return self._on_one_job("run_job_now", PENDING)

    def cancel_many(self) -> Any:
        return self._on_three_jobs("stop_jobs")

    def discard_many(self) -> Any:
        return self._on_three_jobs("discard_jobs")

    def replay_many(self) -> Any:
        return self._on_three_jobs("replay_jobs")

    def retry_many(self) -> Any:
        return self._on_three_jobs("retry_jobs")

    def inspect(self) -> None:
        """Read the reports, none of which may fail."""
        if job_id := self._choose_job("status <> 'done'", ANY):
            for report in REPORTS:
                self.conn.execute(f"select * from mdm.{report}", {"id": job_id})

    # -- operators, on settings

    def pause(self) -> None:
        until = time() + self.event.seconds
        self.event.change = Change(self.event.kind, "paused_until", until)
        self._call("pause_kind(%s, to_timestamp(%s))", self.event.kind, until)

    def disable(self) -> None:
        """Disable the kind of the reactions, or enable it again."""
        self._call("set_job_kind(%s, %s)", REACTION, Jsonb({"enabled": self.event.random.random() < 0.3}))

    def change_kind(self) -> None:
        self._change("set_job_kind", self.event.kind)

    def change_shared(self) -> None:
        self._change("set_shared_limit", SHARED_LIMIT)

    def tenant_limit(self) -> None:
        event = self.event
        if event.tenant:
            event.change = Change(event.kind, f"max_running of {event.tenant}", event.settings["max_running"])
            self.jobs.set_tenant_limit(self.conn, event.tenant, event.kind, **event.settings)

    def end_cool_down(self) -> Any:
        return self._call("end_cool_down(%s)", self.event.kind)

    # -- operators, on the whole queue

    def purge(self) -> None:
        if self.event.tenant:
            self.jobs.purge_tenant(self.conn, self.event.tenant, reason="closed")

    def cleanup(self) -> None:
        self.conn.execute("call mdm.cleanup_jobs()")

    def migrate(self) -> None:
        self.jobs.install(self.cluster.dsn())

    # -- helpers

    def _call(self, function: str, *parameters: Any) -> list[Any]:
        return self.conn.execute(f"select * from mdm.{function}", parameters).fetchall()

    def _new_jobs(self) -> list[Any]:
        return [self.app.new(spec, self.event.tenant) for spec in self.event.jobs]

    def _choose_schedule(self) -> str:
        return self.event.random.choice(["overlapping", EXCLUSIVE])

    def _choose_job(self, *conditions: str) -> int | None:
        """The event's job. Unless it has one, choose one of the conditions, and then a job that meets it."""
        event = self.event
        if event.job_id is None:
            found = self.cluster.rows(f"select id from mdm.aa_job where {event.random.choice(conditions)} order by id")
            event.job_id = event.random.choice(found).id if found else None
        return event.job_id

    def _on_one_job(self, function: str, *conditions: str) -> Any:
        job_id = self._choose_job(*conditions)
        return self._call(f"{function}(%s, 'planned')", job_id) if job_id else None

    def _on_three_jobs(self, function: str) -> Any:
        job_filter = self.event.random.choice([{"job_kind": self.event.kind}, {"all": True}])
        return self._call(f"{function}(%s, 3, false, 'planned')", Jsonb(job_filter))

    def _change(self, function: str, name: str) -> None:
        [(setting, value)] = self.event.settings.items()
        self.event.change = Change(name, setting, value)
        self._call(f"{function}(%s, %s)", name, Jsonb(self.event.settings))
