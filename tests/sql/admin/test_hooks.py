"""The functions that a kind names, step_function and cleanup_function: who may, which ones, when they are called."""

from collections.abc import Callable, Iterator

import psycopg
import pytest

from factories.jobs import (
    Connection,
    call,
    claim_one,
    enqueue,
    fail,
    job,
    make_job,
    make_kind,
    refused,
    rows,
    status,
    value,
    violations,
)

Connect = Callable[..., Connection]
KIND = "thumbnail"

# An application's kind, with all its objects in its own schema.
THUMBS = """
    create schema thumbs authorization mdm_owner;
    set role mdm_owner;
    create table thumbs.picture (job_id bigint, state text not null default 'waiting');
    create table thumbs.call (job_ids bigint[], at_id bigint generated always as identity);

    create function thumbs.make(p_job mdm.aa_job) returns boolean language plpgsql as $$
    begin
      insert into thumbs.picture (job_id, state) values (p_job.id, p_job.payload ->> 'size');
      return (select count(*) = 3 from thumbs.picture p where p.job_id = p_job.id);
    end $$;

    create function thumbs.clean_up(p_job_ids bigint[]) returns int language plpgsql as $$
    begin
      insert into thumbs.call (job_ids) values (p_job_ids);
      update thumbs.picture p set state = 'given up' where p.job_id = any (p_job_ids);
      return 0;
    end $$;
    reset role;
"""


@pytest.fixture
def thumbs(conn: Connection) -> Iterator[Connection]:
    """An application's own schema and kind."""
    conn.execute(THUMBS)
    make_kind(conn, KIND, step_function="thumbs.make", cleanup_function="thumbs.clean_up")
    yield conn
    conn.execute("drop schema thumbs cascade")


def calls(conn: Connection) -> list[list[int] | None]:
    return [row["job_ids"] for row in rows(conn, "select job_ids from thumbs.call order by at_id")]


# -- the step function


def test_custom_sql_kind_runs_in_steps_without_a_runner(thumbs: Connection, connect: Connect) -> None:
    job_id = enqueue(thumbs, KIND, {"size": "small"})
    connect(role="mdm_worker").execute("call mdm.run_sql_jobs()")
    assert status(thumbs, job_id) == "done"
    assert [row["state"] for row in rows(thumbs, "select state from thumbs.picture")] == ["small"] * 3
    assert violations(thumbs) == {}


def test_step_that_releases_its_job_ends_the_claim(thumbs: Connection) -> None:
    thumbs.execute("""
        create or replace function thumbs.make(p_job mdm.aa_job) returns boolean language plpgsql as $$
        begin
          perform mdm.release_job(p_job.id, p_job.lease_no, '1 hour', 'no paint');
          return null;
        end $$""")
    job_id = enqueue(thumbs, KIND)
    thumbs.execute("call mdm.run_sql_jobs()")
    assert (status(thumbs, job_id), job(thumbs, job_id)["releases"]) == ("pending", 1)


def test_step_that_fails_is_tried_again(thumbs: Connection) -> None:
    job_id = enqueue(thumbs, KIND)  # without a size: NULL is refused
    thumbs.execute("call mdm.run_sql_jobs()")
    assert (status(thumbs, job_id), job(thumbs, job_id)["attempts"]) == ("pending", 1)
    assert "violates not-null constraint" in job(thumbs, job_id)["last_error"]


# -- the cleanup function


def test_cleanup_function_is_called_by_each_cleanup_and_with_jobs_that_go_or_begin_again(thumbs: Connection) -> None:
    thumbs.execute("select mdm.cleanup_step()")
    dead = [make_job(thumbs, "dlq", KIND)["id"] for _ in range(4)]
    done = make_job(thumbs, "done", KIND)["id"]
    call(thumbs, "replay_job", job_id=dead[0])
    call(thumbs, "discard_job", job_id=dead[0])
    thumbs.execute("update mdm.aa_job set completed_at = '2020-01-01' where id = any(%s)", ([dead[1], done],))
    make_kind(thumbs, KIND, retention_dlq="1 hour")
    call(thumbs, "purge_jobs")
    call(thumbs, "replay_jobs", filter={"job_kind": KIND}, dry_run=True)
    call(thumbs, "replay_jobs", filter={"job_kind": KIND}, dry_run=False)
    assert calls(thumbs) == [None, [dead[0]], [dead[0]], [dead[1]], dead[2:]]


def test_cleanup_comes_again_at_once_while_a_kind_has_a_full_batch(thumbs: Connection) -> None:
    for handled, more in (("500", True), ("499", False), ("null::int", False)):
        thumbs.execute(
            "create or replace function thumbs.clean_up(p_job_ids bigint[]) returns int"
            f" language sql as 'select {handled}'".encode()
        )
        assert value(thumbs, "select mdm.cleanup_step()") is more


def test_failing_cleanup_function_keeps_only_the_jobs_of_its_kind(thumbs: Connection) -> None:
    mine, other = make_job(thumbs, "dlq", KIND)["id"], make_job(thumbs, "dlq", "cleanup_jobs")["id"]
    for kind in (KIND, "cleanup_jobs"):
        make_kind(thumbs, kind, retention_dlq="0")
    thumbs.execute("alter table thumbs.call add check (job_ids is null)")
    with pytest.raises(psycopg.errors.CheckViolation):
        call(thumbs, "discard_job", job_id=mine)
    warnings: list[str] = []
    thumbs.add_notice_handler(lambda notice: warnings.append(notice.message_primary or ""))
    assert value(thumbs, "select mdm.purge_jobs()") == 1
    assert [text.split(":")[0] for text in warnings] == [f"jobs of kind {KIND} cannot be purged"]
    assert (status(thumbs, mine), status(thumbs, other)) == ("dlq", "gone")


def test_function_that_is_gone_is_said_where_it_is_needed(thumbs: Connection) -> None:
    enqueue(thumbs, KIND)
    claimed = claim_one(thumbs, KIND)
    thumbs.execute("drop function thumbs.make, thumbs.clean_up")
    with refused("MJ007", match=r"no function thumbs.make(mdm.aa_job) returns boolean"):
        thumbs.execute("select mdm.run_sql_job_step(%s, %s)", (claimed["id"], claimed["lease_no"]))
    fail(thumbs, claimed, retryable=False)
    with refused("MJ007", match=r"no function thumbs.clean_up(bigint[]) returns integer"):
        call(thumbs, "discard_job", job_id=claimed["id"])
    make_kind(thumbs, KIND, cleanup_function=None)
    call(thumbs, "discard_job", job_id=claimed["id"])


# -- who may name one, and which


@pytest.mark.parametrize("name", ["step_function", "cleanup_function"])
def test_administrator_who_is_no_member_of_the_owner_may_name_none(
    thumbs: Connection, connect: Connect, name: str
) -> None:
    """They run as mdm_owner; every other setting is his to change, also beside a function that stays as it is."""
    admin, owner = connect(role="mdm_admin"), connect(role="mdm_owner")
    functions = {"step_function": "thumbs.make", "cleanup_function": "thumbs.clean_up"}
    for kind, function in ((KIND, None), ("another", functions[name])):
        with refused("MJ007", match="test_mdm_admin may not set the functions of a kind"):
            make_kind(admin, kind, **{name: function})
    make_kind(admin, KIND, priority=7, **{name: functions[name]})
    assert value(thumbs, "select priority from mdm.aa_job_kind where job_kind = %s", KIND) == 7
    make_kind(owner, "another", **{name: functions[name]})


BAD = {
    "thumbs.nothing": "No function has",
    "make": "No function has",  # whatever the search path
    "thumbs.make(mdm.aa_job)": "not a valid identifier",
    "thumbs.make; drop table x": "not a valid identifier",
    "": "not a valid identifier",
    "thumbs.other_result": "No function has",
    "thumbs.many": "No function has",
    "thumbs.foreign_one": "it belongs to test_mdm_admin, who is not a member of mdm_owner",
    "thumbs.secret": "mdm_owner may not execute it",
    "hidden.make": "mdm_owner may not use schema hidden",
}


@pytest.mark.parametrize("function", BAD)
def test_function_that_could_not_be_called_is_refused(thumbs: Connection, function: str) -> None:
    with thumbs.transaction(force_rollback=True):
        thumbs.execute("""
            create function thumbs.other_result(mdm.aa_job) returns int language sql as 'select 1';
            create function thumbs.many(mdm.aa_job) returns setof boolean language sql as 'select true';
            create function thumbs.foreign_one(mdm.aa_job) returns boolean language sql as 'select true';
            alter function thumbs.foreign_one owner to test_mdm_admin;
            create function thumbs.secret(mdm.aa_job) returns boolean language sql as 'select true';
            revoke execute on function thumbs.secret from public;
            create schema hidden;
            create function hidden.make(mdm.aa_job) returns boolean language sql as 'select true';
            set search_path = thumbs""")
        with refused("MJ005" if "identifier" in BAD[function] else "MJ007") as raised:
            make_kind(thumbs, KIND, step_function=function)
        told = f"{raised.value.diag.message_primary} {raised.value.diag.message_detail}"
        assert BAD[function] in told


def test_function_of_another_owner_is_called_only_as_security_definer(thumbs: Connection) -> None:
    thumbs.execute("""
        create function thumbs.whose(mdm.aa_job) returns boolean language sql security definer
          set search_path = pg_catalog, pg_temp as 'insert into thumbs.picture values (1, current_user); select true';
        grant usage on schema thumbs to test_mdm_monitor;
        grant insert on thumbs.picture to test_mdm_monitor;
        alter function thumbs.whose owner to test_mdm_monitor""")
    make_kind(thumbs, KIND, step_function="thumbs.whose")
    job_id = enqueue(thumbs, KIND)
    thumbs.execute("call mdm.run_sql_jobs()")
    assert (status(thumbs, job_id), value(thumbs, "select state from thumbs.picture")) == ("done", "test_mdm_monitor")


def test_function_is_not_called_after_its_owner_changes(thumbs: Connection) -> None:
    """Whoever owns it could put anything into it, to be run as mdm_owner. The job is tried again later."""
    thumbs.execute("alter function thumbs.make owner to test_mdm_admin")
    job_id = enqueue(thumbs, KIND, {"size": "small"})
    thumbs.execute("call mdm.run_sql_jobs()")
    assert (status(thumbs, job_id), job(thumbs, job_id)["last_error"][:5]) == ("pending", "MJ007")
    assert value(thumbs, "select count(*) from thumbs.picture") == 0


def test_hook_is_found_without_reading_all_functions(thumbs: Connection) -> None:
    find = "select mdm._find_hook('Thumbs.\"make\"', 'mdm.aa_job', 'boolean')::text"
    rows_read = """
        select pg_stat_get_xact_tuples_returned('pg_proc'::regclass) + sum(pg_stat_get_xact_tuples_returned(indexrelid))
        from pg_index where indrelid = 'pg_proc'::regclass"""
    with thumbs.transaction():
        value(thumbs, find)  # fills the catalog caches
        value(thumbs, rows_read)
        before = value(thumbs, rows_read)
        assert value(thumbs, find) == "thumbs.make"
        assert 0 < value(thumbs, rows_read) - before < 100
