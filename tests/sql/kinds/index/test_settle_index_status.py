"""mdm.settle_index_status: a build whose job died without a word is failed in the end."""

from collections.abc import Callable
from functools import partial
from uuid import UUID

import psycopg
import pytest

from factories.entities import make_type
from factories.jobs import Connection, age, call, claim_one, finish, make_due, make_tenant, recover, rows, status, value
from sessions import background, result, wait_until_blocked

Connect = Callable[..., Connection]
KINDS = ("index_sync", "gin_backfill")


@pytest.fixture
def thing(conn: Connection) -> UUID:
    """A type that wants both sorts of index, and whose jobs are not done."""
    thing = make_type(conn, "thing", searchable=["name"])
    conn.execute("update mdm.ddm_entity_type set is_external_source_target = true")
    conn.execute("update mdm.aa_job set lock_key = null")  # both are under way at once
    return thing


def begin(conn: Connection) -> None:
    """Let every job that waits come as far as the build."""
    for kind in KINDS:
        claimed = claim_one(conn, kind, worker_id=kind)  # in a process of its own
        call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"])


def states(conn: Connection) -> tuple[str, str]:
    return (
        value(conn, "select index_status from mdm.ddm_entity_type_attribute"),
        value(conn, "select gin_index_status from mdm.ddm_entity_type"),
    )


def test_build_in_progress_or_to_be_retried_is_left_alone(conn: Connection, thing: UUID) -> None:
    begin(conn)
    assert value(conn, "select mdm.settle_index_status()") == 0
    conn.execute("update mdm.aa_job set available_at = clock_timestamp() + interval '1 hour'")
    for row in rows(conn, "select id, lease_no from mdm.aa_job"):
        call(conn, "fail_job", job_id=row["id"], lease_no=row["lease_no"], error="broken")
    assert value(conn, "select mdm.settle_index_status()") == 0
    assert states(conn) == ("building", "building")


def test_killed_three_times_is_failed_by_the_cleanup(conn: Connection, thing: UUID) -> None:
    ids = [row["id"] for row in rows(conn, "select id from mdm.aa_job")]
    for _ in range(3):
        make_due(conn, *ids)
        begin(conn)
        age(conn, *ids)
        recover(conn)
    assert {status(conn, job_id) for job_id in ids} == {"dlq"}
    assert states(conn) == ("building", "building")
    conn.execute("call mdm.cleanup_jobs()")
    assert states(conn) == ("failed", "failed")
    assert "ended without a result" in value(conn, "select index_error from mdm.ddm_entity_type_attribute")


def test_job_of_another_attribute_does_not_count(conn: Connection, thing: UUID) -> None:
    begin(conn)
    conn.execute("delete from mdm.aa_job where job_kind = 'index_sync'")
    make_type(conn, "other", searchable=["name"])
    assert value(conn, "select mdm.settle_index_status()") == 1


def test_what_is_not_building_is_left_alone(conn: Connection, thing: UUID) -> None:
    for kind in KINDS:
        finish(conn, claim_one(conn, kind))
    assert value(conn, "select mdm.settle_index_status()") == 0
    assert states(conn) == ("none", "none")


def test_login_that_is_bound_to_tenants_does_not_see_the_jobs_and_changes_nothing(
    conn: Connection, connect: Connect, thing: UUID
) -> None:
    begin(conn)
    bound = connect(role="mdm_worker")
    conn.execute(
        """with p as (insert into mdm.aa_principal (id, name, kind, role_name)
                      values (gen_random_uuid(), 'bound', 'service', 'test_mdm_worker') returning id)
           insert into mdm.aa_principal_tenant select p.id, %s from p""",
        (make_tenant(conn, "one"),),
    )
    conn.execute("delete from mdm.aa_job")
    bound.execute("select mdm.cleanup_step()")
    assert states(conn) == ("building", "building")


def test_row_that_a_steward_holds_is_skipped(conn: Connection, connect: Connect, thing: UUID) -> None:
    begin(conn)
    conn.execute("delete from mdm.aa_job")
    steward = connect(autocommit=False)
    steward.execute("select from mdm.ddm_entity_type_attribute for update")
    conn.execute("set lock_timeout = '1s'")
    assert value(conn, "select mdm.settle_index_status()") == 1
    assert states(conn) == ("building", "failed")
    steward.commit()
    assert value(conn, "select mdm.settle_index_status()") == 1
    assert states(conn) == ("failed", "failed")


def test_leftover_gets_one_job_and_other_invalid_indexes_get_none(conn):
    name = value(conn, "select mdm._attribute_index_name(gen_random_uuid(), 'deleted')")
    with conn.transaction(force_rollback=True):
        for index in (name, "ix_entity_attribute_by_hand", "ix_entity_attribute_by_hand_ccnew"):
            conn.execute(f"create index {index} on mdm.ddm_entity (entity_key)")
            conn.execute("update pg_index set indisvalid = false where indexrelid = %s::regclass", [f"mdm.{index}"])
        for _ in range(2):
            conn.execute("select mdm.settle_index_status()")
        assert rows(conn, "select payload from mdm.aa_job") == [{"payload": {"leftover": name}}]
        claimed = claim_one(conn, "index_sync")
        [step] = call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"])
        assert step["statement"] == f"drop index concurrently if exists mdm.{name}"


def test_copies_of_a_reindex_are_dropped_only_once_it_is_interrupted(fresh_dsn):
    connect = partial(psycopg.connect, fresh_dsn, autocommit=True)
    with connect() as conn, connect() as writer, connect() as script:
        longest = value(conn, "select mdm._attribute_index_name(gen_random_uuid(), repeat('a', 40))")
        for index in (longest, "ix_entity_attributes_gin_part"):
            conn.execute(f"create index {index} on mdm.ddm_entity (entity_key)")
        with writer.transaction():
            writer.execute("lock mdm.ddm_entity in row exclusive mode")
            reindex = background(script.execute, "reindex table concurrently mdm.ddm_entity")
            wait_until_blocked(conn, script, reindex)
            conn.execute("select mdm.settle_index_status()")
            assert rows(conn, "select id from mdm.aa_job") == []
            script.cancel_safe()
            with pytest.raises(psycopg.errors.QueryCanceled):
                result(reindex)
        conn.execute("select mdm.settle_index_status()")
        for kind in KINDS:
            claimed = claim_one(conn, kind)
            [step] = call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"])
            conn.execute(step["statement"])
            finish(conn, claimed)
        ours = "select array_agg(relname::text) from pg_class where relname ~ '^ix_entity_attribute(_a+_|s_gin_part)'"
        assert set(value(conn, ours)) == {longest, "ix_entity_attributes_gin_part"}
