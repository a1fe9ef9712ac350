"""The completer: outcomes share commits, and one that is refused is retried without harming its batch."""

from collections.abc import Callable, Iterator
from threading import Barrier
from typing import Any

import pytest

from factories.jobs import KIND, Connection, call, enqueue, enqueue_many, job, status, statuses, value
from jobrunner import PermanentError
from jobrunner.db.connect import Target
from jobrunner.db.queries.worker import claim_job
from jobrunner.db.reconnect import OutageTracker
from jobrunner.execution.outcome import Outcome, Verdict, released
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.finish import completer
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.reporter import Reporter
from runnerkit import drain, eventually, said

REFUSE = """
    create function public.refuse() returns trigger language plpgsql as 'begin raise ''the audit is full''; end';
    create trigger refuse before insert on mdm.aa_audit_log for each row
      when (new.object_id = '{}') execute function public.refuse()
"""
RESULT = Outcome(Verdict.DONE, result="7")
DEAD = Outcome(Verdict.FAILED, 'a "b", {c}\\', retryable=False, traceback="line 1\nline 2")


class Claimed:
    """Five running jobs and a completer that is started by `report`."""

    def __init__(self, conn: Connection, dsn: str) -> None:
        self.conn = conn
        self.held = Leases()
        self.tally = Reporter()
        self.completer = completer.Completer(RunnerConfig(Target(dsn), {}), self.held, self.tally, OutageTracker())
        enqueue_many(conn, KIND, 5)
        rows = self.completer.session.run(claim_job(worker_id="w", kinds=[KIND], tenant_ids=None, limit=5))
        self.leases = [Lease(row, 0.0, started_at=1.0, progress=str(n)) for n, row in enumerate(rows)]
        self.held.add(self.leases)
        self.middle = rows[2].id

    def report(self, *outcomes: Outcome, leaving: int = 0) -> None:
        for lease, outcome in zip(self.leases, outcomes, strict=True):
            self.completer.end(lease, outcome)
        self.completer.start()
        eventually(lambda: self.held.count == leaving)

    def steps(self, name: str) -> Any:
        return value(self.conn, "select jsonb_agg(value order by job_id) from mdm.aa_job_step where name = %s", name)


@pytest.fixture
def claimed(dsn: str, connect: Callable[..., Connection], monkeypatch: pytest.MonkeyPatch) -> Iterator[Claimed]:
    monkeypatch.setattr(completer, "RETRY_SECONDS", 0.02)
    made = Claimed(connect(), dsn)
    yield made
    made.completer.stop()
    made.completer.join()


def test_each_sort_of_outcome_is_one_transaction_with_its_steps(claimed: Claimed) -> None:
    claimed.report(RESULT, DEAD, DEAD, Outcome(Verdict.DONE, result='{"n": [1]}'), released("later"))
    assert statuses(claimed.conn) == {"done": 2, "dlq": 2, "pending": 1}
    assert claimed.steps("result") == [7, {"n": [1]}]
    assert claimed.steps("traceback") == [DEAD.traceback] * 2
    assert claimed.steps("progress") == [0, 1, 2, 3, 4]
    assert job(claimed.conn, claimed.middle)["last_error"] == DEAD.text
    commits = "select xmin::text from mdm.aa_job union select xmin::text from mdm.aa_job_step"
    assert len(claimed.conn.execute(commits).fetchall()) == 3


@pytest.mark.parametrize(("characters", "batches"), [(20_000, [3]), (3_000_000, [2, 1]), (10_000_000, [1, 1, 1])])
def test_failures_share_a_commit_as_far_as_their_payloads_allow(claimed: Claimed, characters, batches) -> None:
    for lease in claimed.leases:
        lease.row = lease.row._replace(payload=None)
        lease.large_payload_characters = characters
    claimed.report(DEAD, DEAD, DEAD, RESULT, RESULT)
    commits = "select count(*) from mdm.aa_job group by xmin::text order by min(completed_at)"
    assert value(claimed.conn, f"select array({commits})") == [2, *batches]


def test_long_errors_count_like_large_payloads(claimed: Claimed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completer, "BATCH_FAILURE_CHARACTERS", 16_001 * completer.ERROR_WEIGHT)
    wordy = Outcome(Verdict.FAILED, "e" * 8000, retryable=False, traceback="t" * 8000)
    claimed.report(wordy, wordy, wordy, RESULT, RESULT)
    commits = "select count(*) from mdm.aa_job group by xmin::text order by min(completed_at)"
    assert value(claimed.conn, f"select array({commits})") == [2, 2, 1]


def test_runner_batches_failures_by_the_payloads_that_it_has_read(conn: Connection, dsn: str) -> None:
    together = Barrier(3)

    def refuse(job, ctx):
        together.wait(30)
        raise PermanentError("refused")

    for _ in range(3):
        enqueue(conn, KIND, {"text": "x" * completer.BATCH_FAILURE_CHARACTERS})
    drain(dsn, {KIND: refuse}, concurrency=3)
    assert statuses(conn) == {"dlq": 3}
    assert value(conn, "select count(distinct xmin::text) from mdm.aa_job") == 3


@pytest.mark.parametrize("outcome", [RESULT, DEAD, released("later")])
def test_lost_lease_in_a_batch_stores_nothing(claimed: Claimed, outcome: Outcome) -> None:
    call(claimed.conn, "stop_job", job_id=claimed.middle)
    claimed.report(*[outcome] * 5)
    assert claimed.steps("progress") == [0, 1, 3, 4]
    assert (claimed.tally.lost, status(claimed.conn, claimed.middle)) == (1, "failed")


@pytest.mark.parametrize(("outcome", "end"), [(RESULT, "done"), (DEAD, "dlq")])
def test_outcome_that_is_refused_for_a_while_is_stored_later(claimed: Claimed, outcome: Outcome, end: str) -> None:
    claimed.conn.execute(REFUSE.format(claimed.middle).encode())
    claimed.report(*[outcome] * 5, leaving=1)
    assert statuses(claimed.conn) == {end: 4, "running": 1}
    claimed.conn.execute("drop trigger refuse on mdm.aa_audit_log")
    eventually(lambda: statuses(claimed.conn) == {end: 5})
    assert claimed.steps("progress") == [0, 1, 2, 3, 4]


def test_completion_that_stays_refused_fails_the_job(claimed: Claimed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jobrunner.execution.completion_retry.COMPLETER_SECONDS", 0.1)
    claimed.conn.execute(REFUSE.format(claimed.middle).encode())
    claimed.report(*[RESULT] * 5)
    assert statuses(claimed.conn) == {"done": 4, "pending": 1}
    assert job(claimed.conn, claimed.middle)["last_error"].endswith("while completing the job: the audit is full")


def test_result_is_kept_although_a_trigger_raises_a_data_error(
    claimed: Claimed, lines: pytest.LogCaptureFixture
) -> None:
    claimed.conn.execute(REFUSE.format(claimed.middle).encode())
    claimed.conn.execute("""
        create or replace function public.refuse() returns trigger language plpgsql
        as 'begin raise invalid_text_representation; end'""")
    claimed.report(*[RESULT] * 5, leaving=1)
    eventually(lambda: said(lines, "end_refused"))
    claimed.conn.execute("drop trigger refuse on mdm.aa_audit_log")
    eventually(lambda: statuses(claimed.conn) == {"done": 5})
    assert claimed.steps("result") == [7] * 5


def test_result_that_the_server_cannot_read_is_dropped(claimed: Claimed, lines: pytest.LogCaptureFixture) -> None:
    claimed.report(RESULT, RESULT, Outcome(Verdict.DONE, result="1e999999"), RESULT, RESULT)
    assert statuses(claimed.conn) == {"done": 5}
    assert claimed.steps("result") == [7] * 4
    assert [line["job_id"] for line in said(lines, "result_dropped")] == [claimed.middle]


def test_large_results_go_in_small_batches_and_hold_back_claims(
    claimed: Claimed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(completer, "BATCH_RESULT_CHARACTERS", 200_000)
    monkeypatch.setattr("jobrunner.worker.leases.MAX_UNSTORED_CHARACTERS", 400_000)
    for lease in claimed.leases:
        assert not claimed.held.has_too_many_results or lease is claimed.leases[-1]
        claimed.completer.end(lease, Outcome(Verdict.DONE, result=f'"{"x" * 100_000}"'))
    assert claimed.held.has_too_many_results
    claimed.completer.start()
    eventually(lambda: claimed.held.count == 0 and not claimed.held.has_too_many_results)
    assert claimed.steps("result") == ["x" * 100_000] * 5
    assert value(claimed.conn, "select count(distinct xmin::text) from mdm.aa_job") == 3
