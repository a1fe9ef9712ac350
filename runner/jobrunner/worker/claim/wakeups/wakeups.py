"""Owns the runner's notifications: whether it asks for them, what they make due, and when polls must replace them.

The timers learn whether the runner might miss a notification only from here, as a `Reception`.
"""

from math import inf
from time import monotonic

from jobrunner.db.reconnect import OutageTracker
from jobrunner.db.session import Session
from jobrunner.worker.background.heartbeat import Heartbeat
from jobrunner.worker.claim.wakeups.claim_timer import ClaimResult, ClaimTimer
from jobrunner.worker.claim.wakeups.listener import Listener
from jobrunner.worker.claim.wakeups.pacing import Quiet, Reception
from jobrunner.worker.claim.wakeups.schedule_timer import ScheduleTimer
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.reporter import Reporter


class Wakeups:
    """Used only by the fetcher's thread, except that any thread may call `wake`, or report the end of a job."""

    def __init__(
        self, config: RunnerConfig, session: Session, heartbeat: Heartbeat, reporter: Reporter, outages: OutageTracker
    ) -> None:
        self.claims = ClaimTimer(reporter.retries)
        self.schedules = ScheduleTimer()
        self.has_ended_job = False  # set by other threads
        # A claim has parked jobs, maybe the successor of a job that runs here. Only a sweep wakes a successor.
        self.has_parked = False
        self.needs_sweep = False  # a job has ended since then
        self.listened_at = monotonic()
        self._config = config
        self._heartbeat = heartbeat
        self._quiet = Quiet()
        self._listener = Listener(config, session, outages)
        self.sessions = self._listener.sessions
        self.wake = self._listener.wake
        reporter.retries.on_earlier = self.wake
        reporter.on_ended = self._note_ended_job

    @property
    def hears(self) -> bool:
        """Whether the notifications that are sent are known to arrive."""
        return self._listener.hears

    def listen(self, seconds: float) -> None:
        """Sleep for up to this long, until woken or notified."""
        payloads = self._listener.wait(seconds)
        self.listened_at = monotonic()
        self._heartbeat.polls_for_cancellations = not self._listener.hears
        if payloads:
            self._follow(payloads)
        declines = self._listener.is_deaf or self.listened_at < self._quiet.until
        if declines != self._heartbeat.announcer.declines_notify:
            self._heartbeat.announcer.declines_notify = declines
            self._heartbeat.wake()

    def claimed(self, result: ClaimResult, *, began: float, now: float) -> None:
        """Set the timers after a claim. While all claims are full, the runner needs no notifications."""
        announcer = self._heartbeat.announcer
        hears = self._listener.hears
        reception = Reception(hears, has_declined=hears and announcer.has_declined, is_quiet=now < self._quiet.until)
        needs_notify = announcer.claimed(full=result.is_full)
        if needs_notify:
            self._heartbeat.wake()
        self.schedules.claimed(now, reception, is_full=result.is_full)
        self.claims.claimed(result, reception, began=began, now=now)

    def follow_ended_jobs(self, now: float) -> None:
        """Bring the timers forward, because the end of a job may have freed other work."""
        self.has_ended_job = False
        if self.has_parked:
            self.has_parked, self.needs_sweep = False, True
            self.claims.expect_jobs()
        self.claims.notifications.skip_pause(now)
        self.schedules.job_ended(now)

    def _note_ended_job(self) -> None:
        """Have the fetcher look for the work that a job's end may have freed, if it would not hear of that at once."""
        self.has_ended_job = True
        if self.has_parked or self.claims.notifications.due_at < inf or self.schedules.awaits_ended_jobs(monotonic()):
            self.wake()

    def _follow(self, payloads: list[str]) -> None:
        """Pass notifications on to whatever they concern."""
        now = monotonic()
        runner_id, announcer = self._config.runner_id, self._heartbeat.announcer
        of_jobs = sum(map(self._config.handlers.__contains__, payloads))
        of_schedules = payloads.count("schedules")
        if of_jobs:
            self.claims.notifications.heard(of_jobs, now)
        if of_schedules:
            self.schedules.heard(of_schedules, now)
        self._quiet.heard(now, own=of_jobs + of_schedules, total=len(payloads), commit_seconds=announcer.commit_seconds)
        if self._quiet.is_frequent:
            announcer.request_commit_time()
        # A payload of just the runner's ID is the listener's test notification after it has connected. Anything may
        # have been missed before that, including cancellations, for which the heartbeat checks.
        if runner_id in payloads:
            self.claims.expect_jobs()
            self.schedules.reset()
        if runner_id in payloads or f"stop {runner_id}" in payloads:
            self._heartbeat.wake()
