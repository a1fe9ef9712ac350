"""Doing what the installer and the page on roles advise works, and leaves the other logins and databases working."""

import re
import subprocess

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from copies import dump_text, load
from docpages import blocks
from factories.jobs import enqueue, make_kind, refused, rows, status, value
from incli import run
from installed import dump, hand_to_plain_owner, install, program, try_install
from jobrunner import schema
from runnerkit import drain
from servers.cluster import ROOT, running_server

ROLES_PAGE = ROOT / "docs/explanation/roles.md"
SEVERAL_DATABASES = "docs/explanation/roles.md#several-databases-on-one-server"
USE_THE_INSTALLER = "se the login that installed the schema"


def steps(heading):
    """Return the blocks of a section of the page on roles."""
    section = ROLES_PAGE.read_text(encoding="utf-8").split(f"# {heading}\n")[1].split("\n#")[0]
    return [block.text for block in blocks(ROLES_PAGE) if f"\n{block.text}```" in section]


def runs_a_job(producer_dsn, runner_dsn):
    """Return whether new sessions of these logins can enqueue a job and run it."""
    with psycopg.connect(producer_dsn, autocommit=True) as conn:
        job_id = enqueue(conn, "greet")
        drain(runner_dsn, {"greet": lambda job, ctx: None})
        return value(conn, f"select status from mdm.get_job({job_id})") == "done"


def as_login(dsn, login):
    return make_conninfo(dsn, user=login)


@pytest.fixture(scope="module")
def server():
    """A server whose database `production` has the engine, a kind, and the logins of the installation guide."""
    with running_server() as server, psycopg.connect(server.dsn(), autocommit=True) as admin:
        admin.execute("create database production")
        dsn = hand_to_plain_owner(server.dsn("production"), "production_owner", "createrole")
        schema.migrate(dsn, engine_only=True)
        with psycopg.connect(dsn, autocommit=True) as owner:
            make_kind(owner, "greet")
            owner.execute("""
                create role shop login in role mdm_producer;
                create role runner login in role mdm_worker;
                create role ops login in role mdm_admin, mdm_monitor""")
        yield server


@pytest.fixture
def new_database(server, connect):
    """Make a database, and return the DSN of its owner, a new login without privileges."""
    admin = connect(dsn=server.dsn())
    names = []

    def make(name, template="template1"):
        admin.execute(f"create database {name} template {template}")
        names.append(name)
        return hand_to_plain_owner(server.dsn(name), f"{name}_owner")

    yield make
    for name in names:
        admin.execute(f"drop database {name} with (force)")


def test_second_owner_gets_the_roles_while_the_neighbour_keeps_working_and_stays_closed(server, new_database, connect):
    production, staging = server.dsn("production"), new_database("staging")
    admin = connect(dsn=server.dsn())
    admin.execute("create role staging_shop login; create role staging_runner login; create role forgotten login")
    code, _, refusal = run(staging, "migrate")
    assert code == 3
    assert SEVERAL_DATABASES in refusal
    assert not re.search("revoke|grant mdm_", refusal)

    for step in steps("Several databases on one server"):
        admin.execute(step)
        assert runs_a_job(as_login(production, "shop"), as_login(production, "runner"))
        with pytest.raises(psycopg.Error, match="permission denied"):
            connect(dsn=production, user="staging_owner").execute("select payload from mdm.aa_job")

    install(server, staging, "engine.sql")  # without a warning
    owner = connect(dsn=staging)
    owner.execute("grant mdm_producer to staging_shop; grant mdm_worker to staging_runner")
    make_kind(owner, "greet")
    assert runs_a_job(as_login(staging, "staging_shop"), as_login(staging, "staging_runner"))
    for dsn, login in ((production, "staging_runner"), (staging, "runner"), (staging, "production_owner")):
        with pytest.raises(psycopg.OperationalError, match="permission denied for database"):
            connect(dsn=dsn, user=login)

    admin.execute("grant mdm_monitor to forgotten")
    assert "grant CONNECT on it to this login" in run(as_login(production, "forgotten"), "status")[2]
    connect(dsn=production, user="production_owner").execute("grant connect on database production to forgotten")
    assert run(as_login(production, "forgotten"), "status")[0] == 0

    admin.execute("grant connect on database production to public")
    warning = try_install(server, staging, "engine.sql")[1]
    assert "staging_owner owns another database and can read the jobs in production" in warning
    assert SEVERAL_DATABASES in warning
    assert "revoke" not in warning


def test_restricting_a_login_leaves_runners_monitoring_and_backups_their_jobs(server, new_database, connect):
    new_database("tenants")
    dsn = hand_to_plain_owner(server.dsn("tenants"), "production_owner")
    schema.migrate(dsn, engine_only=True)
    installer, admin = connect(dsn=dsn), connect(dsn=server.dsn())
    admin.execute("create role backup login in role pg_read_all_data")
    enqueue(installer, make_kind(installer, "greet"), payload={"marker": "in the backup"})

    for step in steps("Restrict a login to a tenant"):
        installer.execute(step)
        assert runs_a_job(as_login(dsn, "shop"), as_login(dsn, "runner"))

    admin.execute("create role newcomer login in role mdm_monitor")
    assert value(connect(dsn=dsn, user="ops"), "select count(*) from mdm.v_job") == 5
    assert rows(connect(dsn=dsn, user="newcomer"), "select from mdm.v_job") == []
    assert rows(connect(dsn=dsn, user="north"), "select from mdm.get_job(1)") == []
    for login in ("backup", "production_owner"):
        assert b"in the backup" in dump_text(server, as_login(dsn, login), "--enable-row-security")


def test_second_logins_work_without_roles_and_reach_no_other_queue(server, new_database, connect):
    dsn = new_database("hosted")
    schema.migrate(dsn, no_roles=True)
    admin, owner = connect(dsn=server.dsn()), connect(dsn=dsn)
    admin.execute("create role hosted_shop login; create role hosted_runner login")
    shop, runner = as_login(dsn, "hosted_shop"), as_login(dsn, "hosted_runner")
    make_kind(owner, "greet")
    for_producer, for_runner = (
        re.sub(r"\b(shop|runner)\b", r"hosted_\1", step).replace("installer", "hosted_owner")
        for step in steps("Without roles")
    )
    assert USE_THE_INSTALLER in try_install(server, shop, "engine.sql")[1]
    owner.execute(for_producer)
    admin.execute(for_runner)
    schema.migrate(dsn)

    assert runs_a_job(shop, runner)
    assert USE_THE_INSTALLER in try_install(server, shop, "engine.sql")[1]
    with refused("42501"):
        connect(dsn=shop).execute("select from mdm.aa_job")
    with refused("42501"):
        connect(dsn=server.dsn("production"), user="hosted_runner").execute("select mdm.get_job(1)")


def test_upgrade_with_the_wrong_login_is_sent_to_the_installer(server):
    ops = as_login(server.dsn("production"), "ops")
    installer = as_login(ops, "production_owner")
    for code, *said in (try_install(server, ops, "engine.sql"), run(ops, "migrate", "--engine")):
        assert code == 3
        assert USE_THE_INSTALLER in said[-1]
        assert not re.search("no.roles|uninstall|grant", said[-1])

    command = re.search("`jobrunner (.*?)`", run(installer, "migrate", "--no-roles")[2])[1]
    assert run(installer, *command.split())[0] == 0
    assert schema.check(installer, engine_only=True).current, "the advice has added no built-in kinds"


def test_copy_with_the_built_in_kinds_is_told_that_it_needs_the_roles(own_server, pg_server, fresh_dsn, connect):
    dsn = hand_to_plain_owner(own_server.dsn(), "loader")
    statements = dump_text(pg_server.server, fresh_dsn, "-O -x").split(b"\n\n")
    load(own_server, dsn, b"\n".join(each for each in statements if b"EVENT TRIGGER" not in each))
    refusal = run(dsn, "migrate")[2]
    assert "a login with CREATEROLE" in refusal
    assert "--no-roles" not in refusal
    assert "need the roles" in run(dsn, "migrate", "--engine", "--no-roles")[2]

    connect(dsn=own_server.dsn()).execute("alter role loader createrole")
    assert schema.migrate(dsn).adopted


def test_copy_in_use_is_not_given_a_command_that_locks_out_its_runner(server, new_database, connect):
    dsn = new_database("copy")
    statements = dump_text(server, server.dsn("production"), "-O").split(b"\n\n")
    load(server, dsn, b"\n".join(each for each in statements if b"ALTER DEFAULT PRIVILEGES" not in each))
    connect(dsn=dsn).execute("select mdm.take_over_jobs()")
    refusal = run(dsn, "migrate", "--engine")[2]
    assert "docs/explanation/roles.md#without-roles" in refusal
    assert "--no-roles" not in refusal
    assert runs_a_job(as_login(dsn, "shop"), as_login(dsn, "runner"))

    assert run(dsn, "migrate", "--engine", "--no-roles")[0] == 0
    assert runs_a_job(dsn, dsn)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        runs_a_job(as_login(dsn, "shop"), as_login(dsn, "runner"))


@pytest.mark.parametrize("name", ["engine.sql", "install.sql", "plain"])
def test_psql_installs_everything_with_autocommit_off(pg_server, empty_dsn, tmp_path, name):
    server = pg_server.server
    psql = [program(server, "psql"), "-Xq", "-vON_ERROR_STOP=1", "-vAUTOCOMMIT=off", "-d", empty_dsn]
    files = ["-f", ROOT / "sql" / name]
    if name == "plain":  # which joins the caller's transaction
        (tmp_path / name).write_text(schema.plain_sql(engine_only=True), encoding="utf-8")
        files = ["-f", tmp_path / name, "-c", "commit"]
    assert subprocess.check_output([*psql, *files, "-c", r"\echo :AUTOCOMMIT"], text=True) == "off\n"

    installed = dump(server, empty_dsn)
    assert "FORCE ROW LEVEL SECURITY" not in installed
    schema.migrate(empty_dsn, engine_only=name != "install.sql")
    assert dump(server, empty_dsn) == installed


def test_lost_record_of_migrations_comes_back_without_a_backup(empty_dsn, connect):
    schema.migrate(empty_dsn, engine_only=True)
    conn = connect(dsn=empty_dsn)
    job_id = enqueue(conn, make_kind(conn, "greet"))
    conn.execute("alter table mdm.aa_schema_migration enable row level security")
    assert "undo what was changed, such as enabling row-level security" in run(empty_dsn, "migrate", "--engine")[2]

    conn.execute("drop table mdm.aa_schema_migration")
    migration = ROOT / re.search(r"empty, as in (\S+\.sql)", run(empty_dsn, "migrate", "--engine")[2])[1]
    conn.execute(re.search(r"create table mdm\.aa_schema_migration [^;]+", migration.read_text(encoding="utf-8"))[0])
    schema.migrate(empty_dsn, engine_only=True)
    assert schema.check(empty_dsn).current
    assert status(conn, job_id) == "pending"
