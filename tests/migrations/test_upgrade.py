"""A database that an earlier version installed becomes what a fresh one is, and keeps its rows.

installed_before_0007.sql.gz is the dump of one that had seen the steps 0001 to 0006. The bodies of its functions are
left out, since every migrate replaces them.
"""

import gzip
from collections.abc import Iterator
from pathlib import Path
from typing import Any, LiteralString

import psycopg
import pytest

from devkit.devserver import Server
from factories.jobs import claim_one, enqueue, finish, rows, status, value
from installed import dump, install
from jobrunner import schema
from runnerkit import eventually, serving
from servers.cluster import PgServer, database

DONE_AT_ONCE: LiteralString = "select status = 'done' and attempts = 1 from mdm.aa_job where id = %s"
BEFORE = Path(__file__).with_name("installed_before_0007.sql.gz")


FUNCTIONS: LiteralString = "select job_kind, step_function, cleanup_function from mdm.aa_job_kind order by job_kind"


@pytest.fixture
def old_dsn(pg_server: PgServer, template: Any) -> Iterator[str]:
    """A database as it was, with a job and a setting of an operator."""
    with database(pg_server) as dsn:
        with psycopg.connect(dsn, autocommit=True) as conn:
            conn.execute(gzip.decompress(BEFORE.read_bytes()))
            conn.execute("insert into mdm.aa_job (job_kind, priority, max_attempts) values ('reindex', 1, 1)")
            conn.execute("update mdm.aa_job_kind set base_delay = '7 s' where job_kind = 'reindex'")
        yield dsn


def test_claims_go_on_while_an_application_adds_and_drops_a_column(fresh_dsn: str) -> None:
    with psycopg.connect(fresh_dsn, autocommit=True) as conn, serving(fresh_dsn, {"reindex": lambda job, ctx: None}):

        def run_jobs() -> None:
            for _ in range(8):  # enough for cached plans
                job_id = enqueue(conn)
                eventually(lambda job_id=job_id: value(conn, DONE_AT_ONCE, job_id))

        run_jobs()
        conn.execute("alter table mdm.aa_job add column extra int default 7")
        run_jobs()
        enqueue(conn, "cleanup_jobs")
        assert claim_one(conn, "cleanup_jobs")["extra"] == 7
        schema.migrate(fresh_dsn)
        run_jobs()  # so that the claim is planned with the column
        conn.execute("alter table mdm.aa_job drop column extra")
        run_jobs()


MADE_BY_HAND: LiteralString = """
    select c.relname
    from pg_index i
    join pg_class c on c.oid = i.indexrelid
    where i.indrelid = 'mdm.ddm_entity'::regclass and c.relname ~ '^ix_entity_'
      and obj_description(c.oid, 'pg_class') is null
    order by 1
"""


@pytest.mark.parametrize("how", ["migrate", "psql"])
def test_indexes_that_an_earlier_version_built_are_marked_once(pg_server: PgServer, old_dsn: str, how: str) -> None:
    """What somebody made by hand is not taken for one of them, neither now nor with the next upgrade."""
    with psycopg.connect(old_dsn, autocommit=True) as conn:
        conn.execute("set session_replication_role = replica")  # the dump has no bodies of trigger functions
        for key, state in (("ours", "active"), ("theirs", "none")):
            type_id = value(
                conn,
                "insert into mdm.ddm_entity_type (type_key, gin_index_status)"
                " values (%s, %s::mdm.index_status) returning id",
                key,
                state,
            )
            conn.execute(
                f"create index ix_entity_attributes_gin_{key} on mdm.ddm_entity using gin (attributes)"
                f" where entity_type_id = '{type_id}'".encode()
            )
        conn.execute("create index ix_entity_attribute_name_0123456789ab on mdm.ddm_entity (entity_key)")
        by_hand = ["ix_entity_attributes_gin_theirs"]
        for later in ("ix_entity_attribute_one_0123456789ab", "ix_entity_attribute_two_0123456789ab"):
            if how == "migrate":
                schema.migrate(old_dsn)
            else:
                install(pg_server.server, old_dsn)
            assert [row["relname"] for row in rows(conn, MADE_BY_HAND)] == sorted(by_hand)
            conn.execute(f"create index {later} on mdm.ddm_entity (entity_key)".encode())
            by_hand.append(later)


@pytest.mark.parametrize("how", ["migrate", "psql"])
def test_indexer_loses_the_privileges_on_the_platform_that_it_had(own_server: Server, how: str) -> None:
    """Roles belong to the cluster, so on a server of the test's own."""
    with psycopg.connect(own_server.dsn(), autocommit=True) as conn:
        conn.execute("create role mdm_platform; create role mdm_indexer; create role dba createrole login")
        conn.execute("grant mdm_platform to dba with admin option")
        conn.execute("set role dba; grant mdm_platform to mdm_indexer; reset role")
        if how == "migrate":
            schema.migrate(own_server.dsn())
        else:
            install(own_server, own_server.dsn())
        assert value(conn, "select pg_has_role('mdm_indexer', 'mdm_platform', 'member')") is False
        assert value(conn, "select pg_has_role('mdm_indexer', 'mdm_entity_owner', 'usage')") is True


@pytest.mark.parametrize("how", ["migrate", "psql"])
def test_old_database_becomes_what_a_fresh_one_is(pg_server: PgServer, old_dsn: str, fresh_dsn: str, how: str) -> None:
    if how == "migrate":
        assert schema.check(old_dsn).migrations[0] == "0007_hooks"
        schema.migrate(old_dsn)
        assert schema.check(old_dsn).current
    else:
        install(pg_server.server, old_dsn)
    assert dump(pg_server.server, old_dsn, seed=False) == dump(pg_server.server, fresh_dsn, seed=False)
    with psycopg.connect(old_dsn, autocommit=True) as conn, psycopg.connect(fresh_dsn) as fresh:
        assert rows(conn, FUNCTIONS) == rows(fresh, FUNCTIONS)
        assert value(conn, "select base_delay::text from mdm.aa_job_kind where job_kind = 'reindex'") == "00:00:07"
        claimed = claim_one(conn)
        finish(conn, claimed)
        assert status(conn, claimed["id"]) == "done"


def test_login_that_was_granted_a_function_may_call_it_with_its_new_parameters(old_dsn: str) -> None:
    may = """
        select has_function_privilege('test_nobody_else', f.oid, 'execute')
        from pg_proc f
        where f.proname = 'enqueue_job'
    """
    with psycopg.connect(old_dsn, autocommit=True) as conn:
        conn.execute("create role test_nobody_else")
        try:
            conn.execute("grant execute on function mdm.enqueue_job to test_nobody_else")
            schema.migrate(old_dsn)
            assert value(conn, may) is True
        finally:
            conn.execute("drop owned by test_nobody_else; drop role test_nobody_else")
