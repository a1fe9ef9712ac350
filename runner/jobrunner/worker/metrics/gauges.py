"""The gauges of an exporter: read at most every few seconds, however often they are scraped.

A scrape starts a reading when the last one is old, waits a moment for it, and takes what there is: so a scrape is
quick even when the reading is not. Every runner exports the same values: aggregate with max, not with sum.
"""

import logging
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from time import monotonic
from typing import Final

import psycopg
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from jobrunner.db.call import first_line
from jobrunner.process.logs import event
from jobrunner.worker.metrics.meter import OTHER
from jobrunner.worker.metrics.queries import Gauge

FRESH_SECONDS: Final = 5.0  # no reading before the last one is so old
WORK_SHARE: Final = 10  # and before so many times its duration have passed
READ_TIMEOUT_SECONDS: Final = 0.1  # a scrape waits so long for a reading
STALE_READ_TIMEOUT_SECONDS: Final = 5.0  # the same without recent values; half of Prometheus's default timeout
GONE_SECONDS: Final = 60.0  # older values are hidden if readings fail or hang
TENANTS_MAX: Final = 1000  # later ones fold into "other"
KINDS_MAX: Final = 100
PLATFORM: Final = ""  # the tenant label of the platform's own jobs
PER_TENANT: Final = ("mdm_jobs_pending", "mdm_jobs_running", "mdm_jobs_dlq", "mdm_jobs_blocked")
WARNING: Final = "mdm_jobs_warning_"  # the database names these gauges, and has them only during an incident
WITHOUT_KIND: Final = ("_age_seconds", "_violations", "_bytes")

HELP: Final = frozendict(
    mdm_jobs_pending="Pending jobs, including those that are not due yet.",
    mdm_jobs_running="Running jobs.",
    mdm_jobs_dlq="Jobs in the dead letter queue.",
    mdm_jobs_blocked="Pending jobs that wait for a dead job of their lock key.",
    mdm_jobs_due="Due jobs, including those that wait for a lock key or limit.",
    mdm_jobs_waiting="Due jobs that wait for a lock key or limit.",
    mdm_jobs_resumable="Waiting jobs whose wait may be over, until a runner has checked it.",
    mdm_jobs_paused="Whether the kind is paused.",
    mdm_jobs_at_max_rate="Whether the kind's own or shared max_rate is in full use, or it is cooling down.",
    mdm_jobs_recently_dead="Jobs that entered the dead letter queue in the last 15 minutes.",
    mdm_jobs_oldest_due_seconds="How long the oldest due job has waited; 0 if none is due.",
    mdm_jobs_live_runners="Active runner processes that serve the kind.",
    mdm_jobs_recover_age_seconds="Time since stale jobs were last recovered.",
    mdm_jobs_purge_age_seconds="Time since expired jobs were last purged.",
    mdm_jobs_compact_age_seconds="Time since the outbox was last compacted.",
    mdm_jobs_invariants_age_seconds="Time since the invariants were last checked.",
    mdm_jobs_waits_age_seconds="Time since open waits were last rechecked.",
    mdm_jobs_violations="Inconsistent jobs found in the last 24 hours.",
    mdm_jobs_untrimmed_audit_log_bytes="Size of the audit log, while it has no retention.",
    mdm_jobs_untrimmed_email_log_bytes="Size of the email log, while it has no retention.",
    mdm_jobs_untrimmed_import_row_bytes="Size of the rows of imports, while they have no retention.",
)

Read = Callable[[], Sequence[Gauge]]
Key = tuple[str, ...]


class Gauges(Collector):
    """The collector; each reading has a thread, so that no scrape has to wait for its end."""

    def __init__(
        self, read: Read, *, tenant_label: bool, database: str | None = None, clock: Callable[[], float] = monotonic
    ) -> None:
        self._read = read
        self._tenant_label = tenant_label
        self._database = database
        self._clock = clock
        self._tenants: set[str] = set()
        self._kinds: set[str] = set()
        self._values: dict[str, dict[Key, float]] = {name: {} for name in HELP}
        self._up: bool | None = None  # not known before the first reading
        self._read_at: float | None = None
        self._next_at = 0.0
        self._started_at = 0.0  # of the latest reading
        self._over = False
        self._lock = threading.Lock()
        self._reading: threading.Thread | None = None  # the last one; there is never more than one at a time

    def describe(self) -> list[GaugeMetricFamily]:
        """Name the metrics without reading them; called at registration."""
        return [self._family(name) for name in HELP]

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Give the values as they were read last."""
        with self._lock:
            reading = self._reading
            if self._clock() >= self._next_at and not self._over and not (reading and reading.is_alive()):
                self._reading = reading = threading.Thread(target=self.refresh, name="gauges", daemon=True)
                self._started_at = self._clock()
                reading.start()
            stale = self._read_at is None or self._clock() - self._read_at > GONE_SECONDS
            hangs = bool(reading and reading.is_alive()) and self._clock() - self._started_at > GONE_SECONDS
            worth_waiting = stale and self._up is not False and not hangs
        if reading is not None:
            reading.join(STALE_READ_TIMEOUT_SECONDS if worth_waiting else READ_TIMEOUT_SECONDS)
        with self._lock:
            up, read_at = self._up, self._read_at
            values = {name: dict(found) for name, found in self._values.items()}
        if up is not None:
            text = "Whether the last reading of the gauges succeeded."
            yield GaugeMetricFamily("mdm_jobs_database_up", text, value=float(up))
        if read_at is None:
            return
        age = self._clock() - read_at
        if age > GONE_SECONDS and (hangs or not up):
            return
        text = "Age of the gauges that come from the database."
        yield GaugeMetricFamily("mdm_jobs_gauges_age_seconds", text, value=age)
        for name, found in values.items():
            family = self._family(name)
            for key, value in found.items():
                family.add_metric(key, value)
            yield family

    def refresh(self) -> None:
        """Read now; a failure is remembered, and the values of the last reading stay for a while."""
        started = self._clock()
        try:
            found = self._read()
        except psycopg.Error as error:
            found = None
            if self._up is not False and not self._over:
                event(
                    logging.WARNING,
                    "gauges_lost",
                    database=self._database,
                    error=first_line(error),
                    sqlstate=error.sqlstate,
                )
        with self._lock:
            now = self._clock()
            self._up = found is not None
            self._next_at = now + max(FRESH_SECONDS, WORK_SHARE * (now - started))
            if found is not None:
                self._read_at = now
                self._take(found)

    def close(self, sever: Callable[[], object]) -> None:
        """Read no more, and end the reading that may be under way."""
        with self._lock:
            self._over = True
        sever()
        if self._reading is not None:
            self._reading.join(1.0)

    def _take(self, found: Sequence[Gauge]) -> None:
        """Fold the values into series; a series that was there before and has no row now is 0."""
        for name, values in self._values.items():
            self._values[name] = dict.fromkeys(values, 0.0) if name in PER_TENANT else {}
        for each in found:
            if each.metric.startswith(WARNING) and re.fullmatch("[a-z0-9_]+", each.metric):
                self._values.setdefault(each.metric, {})
            if each.metric in self._values:
                values, key = self._values[each.metric], self._key(each)
                values[key] = values.get(key, 0.0) + each.value

    def _key(self, each: Gauge) -> Key:
        """The labels of a value, folded where there are too many."""
        if each.job_kind is None and not each.metric.startswith(WARNING):
            return ()
        kind = _bounded(each.job_kind, self._kinds, KINDS_MAX) if each.job_kind else ""
        if not self._has_tenant(each.metric):
            return (kind,)
        return (_bounded(each.tenant_id or PLATFORM, self._tenants, TENANTS_MAX), kind)

    def _family(self, name: str) -> GaugeMetricFamily:
        labels: Sequence[str] = () if name in HELP and name.endswith(WITHOUT_KIND) else ("kind",)
        if self._has_tenant(name):
            labels = ("tenant", "kind")
        return GaugeMetricFamily(name, HELP.get(name, "Size of an incident in mdm.v_job_health."), labels=labels)

    def _has_tenant(self, name: str) -> bool:
        return self._tenant_label and (name in PER_TENANT or name.startswith(WARNING))


def _bounded(name: str, known: set[str], limit: int) -> str:
    """The name itself while there is room, else `other`; a name keeps what it got."""
    if name not in known and len(known) < limit:
        known.add(name)
    return name if name in known else OTHER
