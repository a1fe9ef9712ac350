"""Producers whose transactions are committed in two phases, as application servers with XA do."""

from collections.abc import Iterator

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, call, claim_one, enqueue, heard, make_kind, status
from runnerkit import eventually, serving
from servers.cluster import running_server

KIND = "global"


@pytest.fixture(scope="module")
def dsn() -> Iterator[str]:
    """A database of a server that can prepare transactions."""
    with running_server(migrated=True, max_prepared_transactions="10") as server:
        yield server.dsn()


@pytest.fixture
def producer(dsn: str) -> Iterator[Connection]:
    """A session that does not notify; a runner waits for work."""
    with psycopg.connect(dsn, autocommit=True, options="-c mdm.notify=off") as conn:
        make_kind(conn, KIND)
        call(conn, "announce_runner", runner_id="idle", kinds=[KIND])
        yield conn


def test_enqueue_within_a_prepared_transaction_while_a_runner_is_idle(producer: Connection, dsn: str) -> None:
    producer.execute("begin")
    one = enqueue(producer, KIND)
    [many] = call(producer, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, "idempotency_key": "k"}]))
    producer.execute("prepare transaction 'enqueued'")
    producer.execute("commit prepared 'enqueued'")
    with serving(dsn, {KIND: lambda job, ctx: None}):
        eventually(lambda: {status(producer, job_id) for job_id in (one, many["job_id"])} == {"done"})


def test_stop_within_a_prepared_transaction(producer: Connection) -> None:
    job_id = enqueue(producer, KIND)
    claim_one(producer, KIND)
    producer.execute("begin")
    call(producer, "stop_job", job_id=job_id)
    producer.execute("prepare transaction 'stopped'")
    producer.execute("commit prepared 'stopped'")
    assert status(producer, job_id) == "failed"


def test_setting_is_needed_and_holds_for_its_session_only(producer: Connection, dsn: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as other, psycopg.connect(dsn, autocommit=True) as listener:
        listener.execute("listen mdm_jobs")
        enqueue(producer, KIND)
        assert heard(other, listener) == []
        enqueue(other, KIND)
        assert heard(other, listener) == [KIND]
        other.execute("begin")
        enqueue(other, KIND)
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="NOTIFY"):
            other.execute("prepare transaction 'loud'")
        with other.transaction():
            other.execute("set local mdm.notify = off")
            enqueue(other, KIND)
        assert heard(other, listener) == []
        enqueue(other, KIND)
        assert heard(other, listener) == [KIND]
