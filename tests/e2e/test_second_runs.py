"""The idempotent built-in kinds, when a runner only looks gone and a second one takes its job.

The first runner is frozen, and loses the sessions that prove that it lives. It keeps its other connections, and wakes
up while the second runner is at work.
"""

import signal
from collections.abc import Callable

import pytest
from psycopg.conninfo import make_conninfo

from factories.entities import add_entities, make_stale, make_type, progress, stale
from factories.jobs import (
    Connection,
    Row,
    actions,
    job,
    make_due,
    make_tenant,
    recover,
    rows,
    status,
    value,
    violations,
)
from factories.runners import let_time_pass, register
from factories.uploads import counts, upload_many
from runnerkit import TERM, Command, eventually, jobrunner

pytestmark = pytest.mark.new_sessions

Connect = Callable[..., Connection]
ROWS = 1200  # several chunks
GATE = 7  # an advisory lock
END_SESSIONS = """
    select count(pg_terminate_backend(a.pid))
    from pg_stat_activity a join mdm.aa_job_known_runner k on a.pid = any (k.backend_pids)
"""
# Logs each write of an entity. While the test holds the gate, a chunk stops in its commit.
WATCH_WRITES = f"""
    create table public.written (entity_id uuid);
    create function public.watch() returns trigger language plpgsql security definer as $$
    begin
      perform pg_advisory_xact_lock_shared({GATE});
      insert into public.written values (new.id);
      return null;
    end $$;
    create constraint trigger watch after insert or update on mdm.ddm_entity initially deferred
    for each row execute function public.watch();
"""
AT_THE_GATE = f"select count(*) from pg_locks where locktype = 'advisory' and objid = {GATE} and not granted"
WRITES = "select array[count(*), count(distinct entity_id)] from public.written"
BUILDS = "select array(select pid from pg_stat_progress_create_index where datname = current_database())"


@pytest.fixture
def own(connect: Connect, fresh_dsn: str) -> Connection:
    return connect(dsn=fresh_dsn)


@pytest.fixture
def start(fresh_dsn: str):
    ddl_dsn = make_conninfo(fresh_dsn, user="test_mdm_indexer")
    worker_dsn = make_conninfo(fresh_dsn, user="test_mdm_worker")
    return lambda kind: jobrunner(worker_dsn, "--kinds", kind, JOBRUNNER_DDL_DSN=ddl_dsn)


def job_of(conn: Connection, kind: str) -> int:
    return int(value(conn, "select id from mdm.aa_job where job_kind = %s", kind))


def make_look_gone(conn: Connection, runner: Command) -> None:
    eventually(lambda: value(conn, "select cardinality(backend_pids) from mdm.aa_job_known_runner") == 3)
    runner.signal(signal.SIGSTOP)
    eventually(lambda: not value(conn, END_SESSIONS))
    register(conn, "witness")
    let_time_pass(conn, 61, reporting="witness")


def stop(*runners: Command) -> None:
    """A runner exits only after its handlers, so it has then written all that it ever will."""
    for runner in runners:
        runner.signal(TERM)
    assert [runner.end() for runner in runners] == [0] * len(runners)


@pytest.mark.parametrize("kind", ["reindex", "bulk_import"])
def test_runner_that_only_looks_gone_doubles_no_write(own, start, kind):
    tenant, thing = make_tenant(own), make_type(own, searchable=["name"])
    if kind == "reindex":
        add_entities(own, tenant, thing, ({"name": f"name{number}"} for number in range(ROWS)))
        make_stale(own)
        own.execute("select mdm.request_reindex(%s, 'thing')", (tenant,))
    else:
        import_id = upload_many(own, tenant, thing, ROWS)
    job_id = job_of(own, kind)
    own.execute(WATCH_WRITES)
    own.execute("select pg_advisory_lock(%s)", (GATE,))
    with start(kind) as first:
        eventually(lambda: value(own, AT_THE_GATE))
        make_look_gone(own, first)
        assert recover(own) == {}  # its chunk may still commit
        own.execute("select pg_advisory_unlock(%s)", (GATE,))
        assert eventually(lambda: recover(own)) == {job_id: "pending"}
        assert 0 < value(own, WRITES)[0] < ROWS
        own.execute("select pg_advisory_lock(%s)", (GATE,))
        with start(kind) as second:
            eventually(lambda: value(own, AT_THE_GATE))
            first.signal(signal.SIGCONT)
            eventually(lambda: first.events("lease_lost"))
            own.execute("select pg_advisory_unlock(%s)", (GATE,))
            eventually(lambda: status(own, job_id) == "done")
            stop(first, second)
    assert value(own, WRITES) == [ROWS, ROWS]
    assert stale(own) == 0
    if kind == "reindex":
        assert progress(own, job_id)["rows_rebuilt"] == ROWS
    else:
        assert counts(own, import_id) == (ROWS, 0, 0, 0)
    assert actions(own, job_id).count("job_done") == 1
    assert violations(own) == {}


def test_index_job_waits_for_the_build_of_a_runner_that_only_looks_gone(own, connect, fresh_dsn, start):
    make_type(own, searchable=["name"])
    job_id = job_of(own, "index_sync")
    writer = connect(dsn=fresh_dsn, autocommit=False)
    writer.execute("lock table mdm.ddm_entity in row exclusive mode")  # a build waits for it

    def run_again() -> Row:
        make_due(own, job_id)
        own.execute("select mdm._notify_runners('index_sync')")
        return job(own, job_id)

    with start("index_sync") as first:
        builds = eventually(lambda: value(own, BUILDS))
        make_look_gone(own, first)
        assert eventually(lambda: recover(own)) == {job_id: "pending"}
        with start("index_sync") as second:
            eventually(lambda: run_again()["releases"] > job(own, job_id)["max_attempts"])
            assert value(own, BUILDS) == builds
            first.signal(signal.SIGCONT)
            eventually(lambda: first.events("lease_lost"))
            writer.rollback()
            eventually(lambda: run_again()["status"] == "done")
            stop(first, second)
    assert job(own, job_id)["attempts"] == 2
    assert value(own, "select index_status from mdm.ddm_entity_type_attribute") == "active"
    found = rows(own, "select indisvalid from pg_index where indexrelid::regclass::text ~ 'ix_entity_attribute_'")
    assert found == [{"indisvalid": True}]
