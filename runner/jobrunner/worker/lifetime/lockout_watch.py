"""Decides when a runner that is locked out of its database exits; see `db/lockout.py`."""

import logging

from psycopg.pq import TransactionStatus

from jobrunner.db.lockout import LockoutError
from jobrunner.process.logs import event
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.finish.completer import Completer
from jobrunner.worker.finish.writes.committer import Committer
from jobrunner.worker.leases import Leases
from jobrunner.worker.run.workers import Workers


class LockoutWatch:
    """Used by the runner's main thread."""

    def __init__(
        self,
        config: RunnerConfig,
        leases: Leases,
        workers: Workers,
        completer: Completer,
        committer: Committer,
    ) -> None:
        self._config = config
        self._leases = leases
        self._workers = workers
        self._completer = completer
        self._committer = committer
        self._was_locked_out = False

    def reason_to_exit(self) -> LockoutError | None:
        """Return the lockout once no work is left. Until then, the runner goes on trying, and the lockout may end."""
        error = self._lockout()
        is_new = error is not None and not self._was_locked_out
        self._was_locked_out = error is not None
        if error is None or not self.has_work:
            return error
        if is_new:
            event(logging.ERROR, "restart_needed", error=str(error))
        return None

    @property
    def has_work(self) -> bool:
        """Whether a handler is running, or an outcome may still be stored. Asked in the order that a job passes."""
        if self._workers.busy or self._workers.stuck or not self._committer.is_idle:
            return True
        completer = self._completer
        is_disconnected = completer.backoff.lasting_error and completer.session.status is TransactionStatus.UNKNOWN
        return not is_disconnected and any(lease.ending for lease in self._leases.held)

    def _lockout(self) -> LockoutError | None:
        if self._config.embedded or self._config.outlasts_lockout:
            return None
        return self._config.target.logins.lockout
