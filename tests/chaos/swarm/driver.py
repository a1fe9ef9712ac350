"""Carries out the events of a plan, and then lets the queue come to rest."""

import threading
from concurrent.futures import ThreadPoolExecutor
from math import inf
from time import monotonic, sleep, time
from typing import Final

from chaos.swarm.actions import OWN_TRANSACTIONS, Actions
from chaos.swarm.app import App
from chaos.swarm.cluster import OPERATOR, Cluster
from chaos.swarm.event import Event
from chaos.swarm.faults import Faults
from chaos.swarm.features import FAULTS, REACTION
from chaos.swarm.program import SIGNAL_VALUE
from factories.jobs import make_kind
from runnerkit import eventually

THREADS: Final = 5
# The queue has stalled if it is idle this long with unfinished jobs. Maintenance would come later, and hide the cause.
STALL_SECONDS: Final = 8
# A busy queue is out of time if its backlog reaches no new low for this long. Under a limit of one, it drains slowly.
SETTLE_SECONDS: Final = 240
# The latest change of a status, and whether a job runs or waits for a time.
ACTIVITY: Final = """
    select (select max(no) from swarm.version where has_new_status),
      exists (select from mdm.aa_job where status = 'running')
      or exists (
        select from mdm.aa_job
        where status = 'pending' and coalesce(due_at, available_at) between now() and now() + interval '1 hour')
      or exists (select from mdm.v_job_wait where state = 'open' and deadline > now())
      or exists (select from mdm.v_job_cool_down)
      or exists (select from mdm.aa_job_hold)  -- a killed runner's cancelled job keeps its key for 90 seconds
"""
AWAITED_SIGNALS: Final = """
    select distinct i.job_id, i.tenant_id, i.signal
    from mdm.aa_job_wait_item i
    join mdm.aa_job_wait w using (job_id, wait_no)
    where w.state = 'open' and i.signal is not null
"""
DEAD_BLOCKERS: Final = """
    select j.id
    from mdm.aa_job j
    where j.status = 'dlq' and j.lock_key is not null
      and exists (select from mdm.explain_job(j.id) where reason = 'lock key blocked')
"""


class Driver:
    def __init__(self, app: App, cluster: Cluster) -> None:
        self.app = app
        self.cluster = cluster
        self.events: list[Event] = []  # those that have begun
        self.problems: list[str] = []  # why the queue did not come to rest
        self._closed_tenants: set[str] = set()
        self._fault_lock = threading.Lock()

    def play(self) -> None:
        self.app.jobs.install(self.cluster.dsn())
        self.cluster.start_runners(self.app.plan["runners"])
        self._play_events()
        self._lift_stops()
        self._settle()
        if not self.cluster.stop_runners():
            self.problems.append("a runner ignores SIGTERM")

    # -- the events

    def _play_events(self) -> None:
        now = 0.0
        futures = []
        with ThreadPoolExecutor(THREADS) as pool:
            for event in (Event(**fields) for fields in self.app.plan["events"]):
                sleep(event.at - now)
                now = event.at
                # The plan's clock stops while no runner is up. Otherwise a slow machine would test nothing.
                eventually(self.cluster.count_connected_runners, SETTLE_SECONDS)
                futures.append(pool.submit(self._carry_out, event))
        for future in futures:
            future.result()

    def _carry_out(self, event: Event) -> None:
        """Record an error instead of raising it: an oracle decides whether the seed explains it."""
        is_fault = event.do in FAULTS
        if not is_fault and event.tenant in self._closed_tenants:
            return
        event.began = time()
        self.events.append(event)
        try:
            if is_fault:
                self._cause_fault(event)
            else:
                self._act(event)
        except Exception as error:
            event.error = error
        event.ended = time()

    def _cause_fault(self, event: Event) -> None:
        if event.do == "old_snapshot":  # it lasts long, and may overlap the others
            Faults(self.cluster, event).old_snapshot()
            return
        with self._fault_lock:
            getattr(Faults(self.cluster, event), event.do)()
            self.cluster.revive_runners()

    def _act(self, event: Event) -> None:
        if event.do == "purge" and event.tenant:
            self._close_tenant(event)
        actions = Actions(self.app, self.cluster, event)
        action = getattr(actions, event.do)
        if event.do in OWN_TRANSACTIONS:
            action()
            return
        with actions.conn.transaction(force_rollback=event.rolls_back):
            event.result = action()
            sleep(event.commit_delay_seconds)

    def _close_tenant(self, purge: Event) -> None:
        """An application ends a tenant's requests before it purges the tenant."""
        assert purge.tenant
        self._closed_tenants.add(purge.tenant)
        eventually(
            lambda: [each for each in self.events if each.tenant == purge.tenant and each.ended == inf] == [purge]
        )

    # -- the rest

    def _lift_stops(self) -> None:
        """Undo what would keep the queue from emptying. All other limits stay."""
        self.cluster.rows(
            "select mdm.change_app_schedule(name, 'drop', tenant_id) from mdm.aa_job_schedule where from_app"
        )
        make_kind(self.cluster.connection(), REACTION, enabled=True)
        self._closed_tenants.clear()
        stops = [each for each in self.events if each.do == "tenant_limit" and each.settings["max_running"] == 0]
        for stop in stops:
            self._carry_out(Event("tenant_limit", tenant=stop.tenant, kind=stop.kind, settings={"max_running": 1}))

    def _settle(self) -> None:
        """Wait until every job has ended."""
        last_shrunk = last_active = monotonic()
        last_change = None
        fewest = inf
        while unfinished := self.cluster.rows("select id from mdm.aa_job where completed_at is null order by id"):
            if len(unfinished) < fewest:
                fewest = len(unfinished)
                last_shrunk = monotonic()
            self.cluster.revive_runners()
            self._unblock()
            [(change, is_busy)] = self.cluster.rows(ACTIVITY)
            is_starting = self.cluster.count_connected_runners() < len(self.cluster.runners)
            if is_busy or is_starting or change != last_change:
                last_change = change
                last_active = monotonic()
            has_stalled = monotonic() - last_active > STALL_SECONDS
            if has_stalled or monotonic() - last_shrunk > SETTLE_SECONDS:
                reasons = {job.id: self._explain(job.id) for job in unfinished[:12]}
                self.problems.append(
                    f"{'stalled' if has_stalled else 'out of time'} with {len(unfinished)} jobs: {reasons}"
                )
                return
            sleep(0.7)

    def _unblock(self) -> None:
        """Do what people would: send the awaited signals, and decide about the dead jobs that block a lock key."""
        for wait in self.cluster.rows(AWAITED_SIGNALS):
            self.app.jobs.signal(self.cluster.connection(OPERATOR), wait.signal, SIGNAL_VALUE, tenant_id=wait.tenant_id)
        replayed = {event.job_id for event in self.events if event.do == "replay"}
        for job in self.cluster.rows(DEAD_BLOCKERS):
            # Half of them get one replay. It may be refused, or the job may die again.
            self._carry_out(Event("cancel" if job.id % 2 or job.id in replayed else "replay", job_id=job.id))

    def _explain(self, job_id: int) -> list[str]:
        return [f"{row.reason}: {row.detail}" for row in self.cluster.rows("select * from mdm.explain_job(%s)", job_id)]
