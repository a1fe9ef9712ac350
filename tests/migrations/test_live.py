"""An upgrade of a database that is at work: by `jobrunner migrate` and by psql."""

import threading
from collections.abc import Callable
from typing import LiteralString

import psycopg
import pytest

from factories.jobs import Connection, call, claim_one, enqueue, finish, make_kind, rows, value
from installed import dump, install
from jobrunner import schema
from servers.cluster import PgServer
from sessions import background, result

Upgrade = Callable[[], None]
# What a long transaction of the platform has written to: the tables that have triggers of ours.
WRITTEN = """
    update mdm.ddm_entity set updated_at = clock_timestamp();
    update mdm.ddm_entity_type set name = '';
    update mdm.ddm_entity_type_attribute set name = '';
    update mdm.ddm_attachment set file_name = '';
    update mdm.aa_import set file_name = '';
    insert into mdm.aa_outbox_event (event_type) values ('written');
"""


@pytest.fixture(params=["migrate", pytest.param("psql", marks=pytest.mark.release)])
def upgrade(request: pytest.FixtureRequest, pg_server: PgServer, fresh_dsn: str) -> Upgrade:
    """Install once more over what there is."""

    def again() -> None:
        if request.param == "migrate":
            schema.migrate(fresh_dsn)
        else:
            install(pg_server.server, fresh_dsn)

    return again


def work(dsn: str, over: threading.Event) -> int:
    """Be producer and worker at once, until told to stop; every error comes out."""
    done = 0
    with psycopg.connect(dsn, autocommit=True) as conn:
        kind = f"live{conn.info.backend_pid}"
        make_kind(conn, kind)
        while not over.is_set():
            job_id = enqueue(conn, kind)
            claimed = claim_one(conn, kind)
            [beat] = call(conn, "extend_jobs", job_ids=[job_id], lease_nos=[claimed["lease_no"]])
            assert beat["alive"]
            finish(conn, claimed)
            done += 1
    return done


def test_upgrade_beside_working_clients_loses_nothing(upgrade: Upgrade, fresh_dsn: str) -> None:
    over = threading.Event()
    clients = [background(work, fresh_dsn, over) for _ in range(4)]
    try:
        for _ in range(3):
            upgrade()
    finally:
        over.set()
    assert all(result(client) > 0 for client in clients)


def test_upgrade_waits_for_no_transaction_and_lets_none_wait(
    upgrade: Upgrade, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    """Where there is nothing to change, no table is locked against those who write."""
    holder, client = connect(dsn=fresh_dsn, autocommit=False), connect(dsn=fresh_dsn, options="-c lock_timeout=1s")
    enqueue(client)
    finish(holder, claim_one(holder))
    holder.execute(WRITTEN.encode())
    upgrade()
    client.execute(WRITTEN.encode())
    enqueue(client)
    holder.commit()


IDENTITIES: LiteralString = """
    select p.oid::regprocedure::text as name, p.oid from pg_proc p where p.pronamespace = 'mdm'::regnamespace
    union all
    select c.relname, c.oid from pg_class c where c.relnamespace = 'mdm'::regnamespace
"""


def test_upgrade_recreates_no_objects(upgrade: Upgrade, fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    """A call that has begun would no longer find what it was to call."""
    conn = connect(dsn=fresh_dsn)
    before = rows(conn, IDENTITIES)
    upgrade()
    after = rows(conn, IDENTITIES)
    assert [row for row in before if row not in after] == []


def test_function_with_a_new_parameter_leaves_no_overload(
    upgrade: Upgrade, pg_server: PgServer, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    before = dump(pg_server.server, fresh_dsn)
    conn = connect(dsn=fresh_dsn)
    for function in ("finish_job(bigint, bigint)", "send_email(uuid, text[])", "get_job()"):
        conn.execute("set role mdm_owner")
        conn.execute(f"create function mdm.{function} returns int language sql as 'select 1'".encode())
        conn.execute(f"grant execute on function mdm.{function} to mdm_producer, mdm_worker".encode())
        conn.execute("reset role")
    with pytest.raises(psycopg.errors.AmbiguousFunction):
        conn.execute("select mdm.finish_job(1, 2)")
    upgrade()
    assert dump(pg_server.server, fresh_dsn) == before


# a function whose list of privileges is gone is everybody's: so a dump without privileges is restored
RIGHTS = """
    grant execute on function mdm.discard_job to public, mdm_producer;
    revoke execute on function mdm.send_email from mdm_producer;
    grant select on mdm.aa_job to mdm_producer;
    grant select on mdm.v_job_dlq to public;
    grant update (payload) on mdm.aa_job to mdm_worker;
    grant update on sequence mdm.aa_job_id_seq to public, mdm_producer;
    grant create on schema mdm to public, mdm_worker;
    update pg_proc set proacl = null where oid = 'mdm.claim_job'::regproc;
"""


def test_upgrade_revokes_privileges_that_it_does_not_grant(
    upgrade: Upgrade, pg_server: PgServer, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    before = dump(pg_server.server, fresh_dsn)
    conn = connect(dsn=fresh_dsn)
    conn.execute(RIGHTS.encode())
    upgrade()
    assert value(conn, "select has_table_privilege('mdm_producer', 'mdm.aa_job', 'select')") is False
    assert dump(pg_server.server, fresh_dsn) == before


def test_migrate_restores_privileges_after_a_restore_without_them(
    upgrade: Upgrade, pg_server: PgServer, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    """What `pg_restore --no-privileges` leaves: the schema is nobody's, and its functions are everybody's."""
    conn = connect(dsn=fresh_dsn)
    before = dump(pg_server.server, fresh_dsn)
    conn.execute("update pg_namespace set nspacl = null where nspname = 'mdm'")
    conn.execute("update pg_proc set proacl = null where proowner = 'mdm_owner'::regrole")
    conn.execute("update pg_class set relacl = null where relowner = 'mdm_owner'::regrole")
    upgrade()
    assert dump(pg_server.server, fresh_dsn) == before
