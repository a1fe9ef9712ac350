"""Handlers that a test holds where it wants them."""

import threading

from factories.jobs import Connection
from jobrunner.model.job import Context, Handler, Job


class Held:
    """Stays inside until it is let out."""

    def __init__(self) -> None:
        self.inside = threading.Semaphore(0)
        self.out = threading.Event()
        self.cancelled: list[bool] = []
        self.contexts: list[Context] = []

    def __call__(self, job: Job, ctx: Context) -> None:
        self.contexts.append(ctx)
        self.inside.release()
        self.out.wait(120)
        self.cancelled.append(ctx.cancelled)

    def entered(self, times: int = 1) -> None:
        for _ in range(times):
            assert self.inside.acquire(timeout=30), "the handler was not called"


class InFront:
    """Returns at once, until other jobs were claimed together with its own: then, once, it does what it is told.

    For a runner with one worker. Quick handlers make it claim many jobs at a time; how many, a busy machine decides.
    """

    def __init__(self, conn: Connection, then: Handler) -> None:
        self.ran: list[int] = []
        self.job_id: int | None = None  # of the one job
        self.behind: set[int] = set()  # what was claimed with it, and had not run
        self._conn, self._then = conn, then

    def __call__(self, job: Job, ctx: Context) -> None:
        self.ran.append(job.id)
        if self.job_id is None and len(self.ran) % 20 == 0:
            running = self._conn.execute("select id from mdm.aa_job where status = 'running'").fetchall()
            behind = {job_id for (job_id,) in running}.difference(self.ran)
            if len(behind) >= 3:
                self.job_id, self.behind = job.id, behind
                self._then(job, ctx)
