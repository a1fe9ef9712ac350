"""Stops the claims of a runner that can finish no job, whatever the cause. It would only repeat their side effects.

Refused outcomes alone do not show that, because they may all belong to one bad kind or tenant. So after several, the
next claim is preceded by a dry run: it claims jobs, finishes a sample without calling their handlers, and rolls back.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from functools import partial
from random import sample
from time import monotonic
from typing import Any, Final
from uuid import UUID

import psycopg

from jobrunner.client.queries import ROLLBACK_TO_SAVEPOINT, SAVEPOINT
from jobrunner.db.call import Call, first_line, read, send
from jobrunner.db.libpq import run_script
from jobrunner.db.queries.process import find_pending_groups
from jobrunner.db.queries.worker import Claimed, claim_job, finish_jobs
from jobrunner.db.session import Session
from jobrunner.db.session_state import lock_limit
from jobrunner.job import ClaimedRow
from jobrunner.logs import event
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.leases import Leases
from jobrunner.worker.refusals import SEVERAL, Refusals

REPEAT_SECONDS: Final = 2.0  # after a dry run that has failed
CLAIM_SIZE: Final = 50
SAMPLE_SIZE: Final = 4
MAX_FAILURES: Final = 3 * SAMPLE_SIZE  # in one dry run; each may have waited for a lock
SEARCHED_IDS: Final = 100_000
MAX_GROUPS: Final = 20
LOCK_SECONDS: Final = 0.1
REMEDY: Final = "correct the cause of this error; the runner then resumes by itself"


class CompletionCheck:
    """Used by the fetcher's thread. Any thread may read `is_failing`."""

    def __init__(self, config: RunnerConfig, session: Session, leases: Leases, refusals: Refusals) -> None:
        self.stops_claims = False
        self._config = config
        self._session = session
        self._leases = leases
        self._refusals = refusals
        self._repeat_at = 0.0

    @property
    def is_failing(self) -> bool:
        """Whether claims have stopped, or several outcomes are still being rejected and no job has shown otherwise."""
        rejected = {lease for lease in self._refusals.several if lease.rejection_logged}  # not those that are locked
        return self.stops_claims or len(rejected.intersection(self._leases.held)) >= SEVERAL

    def advance(self, *, is_claim_due: bool) -> None:
        """Decide whether the next claim may take place."""
        refused = self._refusals.several
        if refused and (not is_claim_due or monotonic() < self._repeat_at):
            return
        error = self._dry_run([lease.row for lease in refused]) if refused else None
        if error is not None and not self.stops_claims:
            event(logging.ERROR, "claims_stopped", error=first_line(error), sqlstate=error.sqlstate, remedy=REMEDY)
        if error is None and self.stops_claims:
            event(logging.INFO, "claims_resumed")
        self.stops_claims = error is not None
        self._repeat_at = monotonic() + REPEAT_SECONDS if self.stops_claims else 0.0

    def _dry_run(self, refused: Sequence[ClaimedRow]) -> psycopg.Error | None:
        """Return an error if jobs are due, and none of the sample could be finished."""
        failed: list[ClaimedRow] = []
        error = None
        for claim in self._plan_claims(refused, failed):
            with self._session.rolled_back() as connection:
                for row in _sample(read(send(connection, claim), claim), refused):
                    error = _try_to_finish(connection, row)
                    if error is None:
                        self._refusals.clear()
                        return None
                    failed.append(row)
            if len(failed) >= MAX_FAILURES:
                break
        return error

    def _plan_claims(self, refused: Sequence[ClaimedRow], failed: Sequence[ClaimedRow]) -> Iterator[Call[Claimed]]:
        """Try other kinds first, then the refused ones, and then look behind the jobs that have `failed` meanwhile."""
        config = self._config
        claim = partial(claim_job, worker_id=config.runner_id)
        refused_kinds = {row.job_kind for row in refused}
        for kinds in filter(None, [sorted(set(config.kinds) - refused_kinds), sorted(refused_kinds)]):
            yield claim(kinds=kinds, tenant_ids=config.tenant_ids, limit=CLAIM_SIZE)
        for kind, tenant in self._groups_behind(failed) if failed else ():
            yield claim(kinds=[kind], tenant_ids=[UUID(tenant)] if tenant else None, limit=1)

    def _groups_behind(self, failed: Sequence[ClaimedRow]) -> list[tuple[str, str | None]]:
        """Choose other pairs of kind and tenant. One tenant's backlog can fill every ordinary claim."""
        first_id = min(row.id for row in failed)
        pending = self._session.run(find_pending_groups(self._config.kinds, range(first_id, first_id + SEARCHED_IDS)))
        others = list(set(pending) - {(row.job_kind, row.tenant_id) for row in failed})
        if self._config.tenant_ids is not None:
            served = set(map(str, self._config.tenant_ids))
            others = [(kind, tenant) for kind, tenant in others if tenant in served]
        return sample(others, min(len(others), MAX_GROUPS))


def _sample(rows: Sequence[ClaimedRow], refused: Sequence[ClaimedRow]) -> list[ClaimedRow]:
    """Choose at random, but prefer the tenants and jobs that have not been refused."""
    tenants = {row.tenant_id for row in refused}
    ids = {row.id for row in refused}
    return sorted(sample(rows, len(rows)), key=lambda row: (row.tenant_id in tenants, row.id in ids))[:SAMPLE_SIZE]


def _try_to_finish(connection: psycopg.Connection[Any], row: ClaimedRow) -> psycopg.Error | None:
    run_script(connection, [SAVEPOINT, lock_limit(LOCK_SECONDS), "set constraints all immediate"])
    try:
        send(connection, finish_jobs([row.id], [row.lease_no]))
    except psycopg.Error as error:
        run_script(connection, [ROLLBACK_TO_SAVEPOINT])  # raises if the connection is lost
        return error
    return None
