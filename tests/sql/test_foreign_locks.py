"""Advisory locks are open to every login of the database. One that may do nothing else keeps ours, and stops nobody."""

from collections.abc import Callable

import pytest

from factories.entities import make_type
from factories.jobs import Connection, call, claim, claim_one, enqueue, ids, make_tenant, value

CLAIMS, INDEX_BUILDS, REINDEXES = 1835298147, 1835298153, 1835298162


@pytest.fixture
def stranger(shared_admin: Connection, connect: Callable[..., Connection]) -> Connection:
    """A login that may connect, and is a member of nothing."""
    if not shared_admin.execute("select 1 from pg_roles where rolname = 'test_locker'").fetchone():
        shared_admin.execute("create role test_locker login")
    return connect(user="test_locker")


def test_claims_go_on(conn: Connection, connect: Callable[..., Connection], stranger: Connection) -> None:
    stranger.execute("select pg_advisory_lock(%s, hashtext('w1'))", (CLAIMS,))
    enqueue(conn)
    worker = connect(role="mdm_worker")
    worker.execute("set statement_timeout = '60s'")
    claimed = claim(worker, worker_id="w1")
    assert len(claimed) == 1
    assert [row["release_claims"] for row in call(worker, "release_claims", worker_id="w1")] == ids(claimed)


def test_claim_still_waits_for_its_own_worker(conn: Connection, connect: Callable[..., Connection]) -> None:
    enqueue(conn)
    other = connect(role="mdm_worker", autocommit=False)
    call(other, "release_claims", worker_id="w1")
    assert claim(conn, worker_id="w1") == []
    other.commit()
    assert len(claim(conn, worker_id="w1")) == 1


def test_reindex_goes_on(conn: Connection, connect: Callable[..., Connection], stranger: Connection) -> None:
    tenant = make_tenant(conn)
    stranger.execute("select pg_advisory_lock(%s, uuid_hash(%s))", (REINDEXES, tenant))
    make_type(conn, "thing", searchable=["name"])
    enqueue(conn, "reindex", tenant_id=tenant)
    worker = connect(role="mdm_worker")
    worker.execute("set statement_timeout = '60s'")
    claimed = claim_one(worker, "reindex")
    [chunk] = call(worker, "reindex_chunk", job_id=claimed["id"], lease_no=claimed["lease_no"])
    assert chunk["is_last"]


def test_index_builds_go_on(conn: Connection, connect: Callable[..., Connection], stranger: Connection) -> None:
    table = value(conn, "select 'mdm.ddm_entity'::regclass::oid::int")
    stranger.execute("select pg_advisory_lock(%s, %s)", (INDEX_BUILDS, table))
    assert value(connect(role="mdm_indexer"), "select mdm.lock_index_builds()") is True
