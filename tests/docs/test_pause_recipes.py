"""The manual's pg_cron recipes for pausing a reindex."""

import shutil
import struct

import psycopg
import pytest

from chaos.failover import PRIMARY, pair
from devkit import devserver
from docpages import blocks
from factories.entities import chunk
from factories.jobs import call, claim_one, make_tenant, status, value
from factories.pauses import long_job
from jobrunner import schema
from runnerkit import eventually
from servers.cluster import ROOT, make_base, missing

RECIPES = [block.text for block in blocks(ROOT / "docs/reference/built-in-jobs.md") if block.needs_cron]
AT_NIGHT, FOR_STANDBY = (recipe.split("$$")[1] for recipe in RECIPES)


def reason(conn):
    return value(conn, "select paused_reason from mdm.v_job_kind where job_kind = 'reindex'")


def test_pg_cron_accepts_both_recipes(cron_dsn, connect):
    connect(dsn=cron_dsn).execute("grant usage on schema cron to mdm_admin")
    admin = connect(role="mdm_admin", dsn=cron_dsn)
    with admin.transaction(force_rollback=True):  # or they could pause the kind for the next test
        for recipe in RECIPES:
            admin.execute(recipe)
        assert value(admin, "select array_agg(command order by jobid) from cron.job") == [AT_NIGHT, FOR_STANDBY]


@pytest.mark.parametrize("zone", ["Pacific/Kiritimati", "Etc/GMT+12"])
def test_pause_by_day_ends_at_ten_in_any_session_time_zone(connect, zone):
    admin = connect(role="mdm_admin", autocommit=False)
    value(admin, "select set_config('timezone', %s, true)", zone)
    admin.execute(AT_NIGHT)
    ends = "select (paused_until - date_trunc('day', now(), 'UTC'))::text from mdm.v_job_kind where job_kind = %s"
    assert value(admin, ends, "reindex") == "22:00:00"
    call(admin, "pause_kind", job_kind="reindex", reason="operator")
    admin.execute(AT_NIGHT)
    assert reason(admin) == "operator"


@pytest.mark.slow
def test_reindex_stops_while_a_standby_lags(connect):
    if not (devserver.find_bin() / "pg_basebackup").exists():
        missing("pg_basebackup", "these PostgreSQL binaries have no pg_basebackup")
    with pair() as (primary, standby):
        conn = connect(dsn=primary.dsn())
        replica = connect(dsn=standby.dsn())
        admin = connect(dsn=primary.dsn())
        admin.execute("create role brake in role mdm_admin, pg_read_all_stats; set session authorization brake")
        job_id, _ = long_job(conn, make_tenant(conn), "reindex")
        claimed = claim_one(conn)
        admin.execute(FOR_STANDBY)
        assert chunk(conn, claimed, 10)["rows_rebuilt"] == 10

        replica.execute("select pg_wal_replay_pause()")
        eventually(lambda: value(replica, "select pg_get_wal_replay_pause_state()") == "paused")
        lag = "select pg_current_wal_lsn() - replay_lsn from pg_stat_replication"
        replayed = value(replica, "select pg_last_wal_replay_lsn()::text")
        while value(conn, "select pg_current_wal_lsn() - %s::pg_lsn", replayed) < 101 * 2**20:
            conn.execute("select pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
        admin.execute(FOR_STANDBY)
        assert reason(admin) == "a standby lags"
        assert chunk(conn, claimed, 10)["rows_rebuilt"] == 0
        assert status(conn, job_id) == "pending"

        call(conn, "pause_kind", job_kind="reindex", reason="operator")
        admin.execute(FOR_STANDBY)
        replica.execute("select pg_wal_replay_resume()")
        eventually(lambda: value(conn, lag) < 2**20)
        admin.execute(FOR_STANDBY)
        assert reason(admin) == "operator"

        call(conn, "resume_kind", job_kind="reindex")
        admin.execute(FOR_STANDBY)
        assert claim_one(conn)["id"] == job_id


@pytest.fixture
def logical_dsn():
    base = make_base()
    server = devserver.start(base, options={**PRIMARY, "listen_addresses": "", "wal_level": "logical"})
    yield server.dsn()
    devserver.stop(server)
    shutil.rmtree(base)


@pytest.mark.slow
def test_idle_logical_consumer_is_not_taken_for_a_standby(logical_dsn, connect):
    schema.migrate(logical_dsn)
    conn = connect(dsn=logical_dsn)
    conn.execute("create table quiet (id int); create publication quiet for table quiet")
    start = value(conn, "select lsn - '0/0' from pg_create_logical_replication_slot('cdc', 'pgoutput')")
    consumer = psycopg.pq.PGconn.connect(psycopg.conninfo.make_conninfo(logical_dsn, replication="database").encode())
    consumer.exec_(b"START_REPLICATION SLOT cdc LOGICAL 0/0 (proto_version '1', publication_names 'quiet')")
    consumer.put_copy_data(struct.pack("!cQQQQ?", b"r", *[int(start)] * 3, 0, False))  # confirms its last change
    consumer.flush()
    while value(conn, "select pg_current_wal_lsn() - '0/0'") - start < 101 * 2**20:
        conn.execute("select pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
    lag = "select coalesce(max(pg_current_wal_lsn() - replay_lsn), 0) from pg_stat_replication"
    eventually(lambda: value(conn, lag) > 100 * 2**20)
    conn.execute(FOR_STANDBY)
    consumer.finish()
    assert reason(conn) is None
