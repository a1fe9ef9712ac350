"""A database that keeps its name: a dump on another server is a copy, and nothing else that operators do is."""

import json
import re
import subprocess
from contextlib import contextmanager

import pytest
from psycopg.conninfo import make_conninfo

from chaos.failover import kill_all, pair
from copies import copy_database, dump_text, load
from devkit import devserver
from factories.jobs import call, claim, enqueue, ids, make_kind, refused, status, value
from installed import program, try_install
from jobrunner import Jobs, schema
from runnerkit import drain, options, run
from servers.cluster import OPTIONS, unrelated_server

NOOP = {"noop": lambda job, ctx: None}
LOADED = "database mdm was loaded from another server"
REVOKE = "revoke execute on function pg_control_system() from public"
RECORD = "select (database_name, system_id, table_oid)::text from mdm.aa_job_served_name"
FACTS = "select ('mdm', system_identifier, 'mdm.aa_job_served_name'::regclass::oid)::text from pg_control_system()"


def serve(conn):
    """Let a runner come and go."""
    make_kind(conn, "noop")
    for kinds in (["noop"], []):
        call(conn, "announce_runner", runner_id="w1", kinds=kinds)


def assert_claims(conn):
    """Unlike a runner, a claim does not bring the record up to date."""
    job_id = enqueue(conn, "noop")
    assert job_id in ids(claim(conn, "noop", limit=9))
    assert value(conn, "select count(*) from mdm.job_incidents() where name = 'copied_database'") == 0


def quoted_statements(text):
    assert LOADED in text
    return re.findall(r'"(select mdm\.\w+\(\))"', text)


def restore_in_place(server, dump):
    load(
        server, server.dsn("postgres"), b"select pg_terminate_backend(pid) from pg_stat_activity where datname = 'mdm'"
    )
    command = [program(server, "psql"), "-Xq", "-v", "ON_ERROR_STOP=1", server.dsn("postgres")]
    subprocess.run(command, input=dump, check=True, capture_output=True)


def backup(server):
    return dump_text(server, server.dsn(), "--create --clean")


@contextmanager
def upgraded(old):
    """Run pg_upgrade into a new server."""
    with unrelated_server() as new:
        subprocess.run([program(new, "psql"), "-Xqc", "drop database mdm", new.dsn("postgres")], check=True)
        for server in (old, new):
            devserver.stop(server)
            devserver.run([program(server, "pg_checksums"), "--disable", "-N", server.data], server.base)
        places = ("-b", old.bin, "-B", new.bin, "-d", old.data, "-D", new.data)
        done = devserver.run([program(new, "pg_upgrade"), *places, "-U", new.superuser, "--no-sync"], new.base)
        logs = new.data.glob("pg_upgrade_output.d/*/log/pg_upgrade_dump_*.log")
        assert done.returncode == 0, "\n".join([done.stdout, *(log.read_text()[-2000:] for log in logs)])
        yield devserver.start(new.base, options=OPTIONS)


@pytest.fixture
def production(migrated_server, connect):
    """A server whose database a runner has served."""
    serve(connect(dsn=migrated_server.dsn()))
    return migrated_server


@pytest.fixture
def laptop():
    with unrelated_server() as server:
        yield server


@pytest.mark.parametrize(("choice", "outcome"), [(0, ["done"]), (1, None)], ids=["take over", "clear"])
def test_dump_on_another_server_waits_for_a_printed_statement(production, laptop, connect, choice, outcome):
    enqueue(connect(dsn=production.dsn()), "noop")
    copy_database(laptop, production.dsn(), laptop.dsn(), "-O -x")
    conn = connect(dsn=laptop.dsn())
    with refused("MJ008", match=LOADED):
        claim(conn, "noop")

    code, _, migrate_said = run(laptop.dsn(), "migrate")
    assert code == 0, migrate_said
    conn.execute("call mdm.cleanup_jobs()")
    code, _, runner_said = run(laptop.dsn(), *options(["noop"], "--drain"))
    assert code == 1
    findings = json.loads(run(laptop.dsn(), "doctor", "--json")[1])
    [finding] = [each for each in findings if each["check"] == "copied database"]
    statements = quoted_statements(migrate_said)
    assert statements == ["select mdm.take_over_jobs()", "select mdm.clear_jobs()"]
    assert quoted_statements(runner_said.splitlines()[-1]) == statements
    assert quoted_statements(finding["found"] + finding["remedy"]) == statements

    conn.execute(statements[choice])
    drain(laptop.dsn(), NOOP)
    assert value(conn, "select array_agg(status::text) from mdm.aa_job where job_kind = 'noop'") == outcome
    assert value(conn, RECORD) == value(conn, FACTS)  # so a copy of this database is noticed in turn


def test_every_installer_warns_of_a_copy_and_then_of_its_paused_schedules(pg_server, fresh_dsn, connect, caplog):
    def warnings():
        caplog.clear()
        Jobs().install(fresh_dsn)
        return caplog.text

    conn = connect(dsn=fresh_dsn)
    serve(conn)
    for name in ("nightly", "weekly", "retired"):
        call(conn, "set_schedule", name=name, cron="@yearly", job_kind="noop")
    call(conn, "pause_schedule", name="retired")
    assert warnings() == ""
    conn.execute("update mdm.aa_job_served_name set database_name = 'production'")
    assert "is a copy of production" in warnings()
    assert "mdm.take_over_jobs()" in try_install(pg_server.server, fresh_dsn)[1]

    conn.execute("select mdm.clear_jobs()")
    assert "paused since this copy was cleared: nightly, weekly." in run(fresh_dsn, "migrate")[2]
    call(conn, "resume_schedule", name="nightly")
    assert "cleared: weekly." in warnings()
    call(conn, "pause_schedule", name="weekly")
    assert warnings() == ""
    assert value(conn, "select array_agg(name) from mdm.v_job_schedule where not paused") == ["nightly"]


def test_schema_only_dump_is_no_copy(production, laptop, connect):
    copy_database(laptop, production.dsn(), laptop.dsn(), "-s -O -x")
    conn = connect(dsn=laptop.dsn())
    serve(conn)
    assert_claims(conn)


def test_vacuum_full_and_a_restore_in_place_need_no_decision(production, connect):
    conn = connect(dsn=production.dsn())
    conn.execute("vacuum full")
    assert_claims(conn)
    restore_in_place(production, backup(production))
    conn = connect(dsn=production.dsn())
    assert value(conn, RECORD) != value(conn, FACTS)
    assert_claims(conn)
    assert value(conn, "select mdm.take_over_jobs()") is False  # as the guide says to


def test_failover_needs_no_decision(connect):
    with pair() as (primary, standby):
        serve(connect(dsn=primary.dsn()))
        kill_all(primary)
        conn = connect(dsn=standby.dsn())
        conn.execute("select pg_promote()")
        assert value(conn, RECORD) == value(conn, FACTS)
        assert_claims(conn)


def test_upgrade_between_two_restores_needs_no_decision_with_maintenance_alone(connect):
    with unrelated_server() as old:
        schema.migrate(old.dsn(), engine_only=True)
        serve(connect(dsn=old.dsn()))
        restore_in_place(old, backup(old))
        connect(dsn=old.dsn()).execute("call mdm.cleanup_jobs()")
        before_the_upgrade = backup(old)
        with upgraded(old) as new:
            conn = connect(dsn=new.dsn())
            assert value(conn, RECORD) != value(conn, FACTS)
            assert_claims(conn)
            conn.execute("call mdm.cleanup_jobs()")
            restore_in_place(new, backup(new))
            assert_claims(connect(dsn=new.dsn()))

            restore_in_place(new, before_the_upgrade)
            with refused("MJ008", match=LOADED):
                claim(connect(dsn=new.dsn()), "noop")


@pytest.mark.parametrize("deploy", [schema.migrate, lambda dsn: Jobs().install(dsn)], ids=["migrate", "install"])
def test_deployment_completes_a_record_but_makes_none(fresh_dsn, connect, deploy):
    conn = connect(dsn=fresh_dsn)
    deploy(fresh_dsn)
    assert value(conn, "select count(*) from mdm.aa_job_served_name") == 0
    conn.execute("insert into mdm.aa_job_served_name (database_name) values (current_database())")
    deploy(fresh_dsn)
    assert value(conn, RECORD) == value(conn, FACTS).replace("mdm", conn.info.dbname)


def test_deployment_that_cannot_write_the_record_still_succeeds(production, connect, caplog):
    conn = connect(dsn=production.dsn())
    conn.execute("update mdm.aa_job_served_name set database_name = 'original'")
    Jobs().install(make_conninfo(production.dsn(), options="-c default_transaction_read_only=on"))
    assert "is a copy of original" in caplog.text

    conn.execute("create role app login in role mdm_admin, pg_read_all_data")
    Jobs().install(make_conninfo(production.dsn(), user="app"))
    conn.execute("grant execute on all functions in schema mdm to app")
    Jobs().install(make_conninfo(production.dsn(), user="app"))


def test_installation_without_roles_notices_a_copy_and_survives_a_host_without_the_function(laptop, connect):
    admin = connect(dsn=laptop.dsn())
    admin.execute("create role app login; alter database mdm owner to app")
    dsn = make_conninfo(laptop.dsn(), user="app")
    schema.migrate(dsn, engine_only=True, no_roles=True)
    conn = connect(dsn=dsn)
    serve(conn)
    conn.execute("update mdm.aa_job_served_name set (system_id, table_oid) = (1, 1)")
    with refused("MJ008", match=LOADED):
        claim(conn, "noop")
    assert value(conn, "select mdm.take_over_jobs()") is True

    conn.execute("update mdm.aa_job_served_name set (system_id, table_oid) = (1, 1)")
    admin.execute("alter function pg_control_system() rename to hidden")
    assert_claims(conn)
    drain(dsn, NOOP)


def test_name_decides_on_a_host_that_withholds_the_system_identifier(production, laptop, connect):
    job_id = enqueue(connect(dsn=production.dsn()), "noop")
    conn = connect(dsn=laptop.dsn())
    conn.execute(REVOKE)
    copy_database(laptop, production.dsn(), laptop.dsn(), "-O -x")
    assert "No job runs" not in run(laptop.dsn(), "migrate")[2]
    conn.execute("create role runner login in role mdm_worker")
    drain(make_conninfo(laptop.dsn(), user="runner"), NOOP)
    assert status(conn, job_id) == "done"
    assert_claims(conn)

    conn.close()
    admin = connect(dsn=laptop.dsn("postgres"))
    admin.execute("alter database mdm rename to renamed")
    conn = connect(dsn=laptop.dsn("renamed"))
    with refused("MJ008", match="is a copy of mdm"):
        claim(conn, "noop")
    assert value(conn, "select mdm.take_over_jobs()") is True
    assert_claims(conn)
