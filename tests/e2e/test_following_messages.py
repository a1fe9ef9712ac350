"""Each test runs what a message advises, in the state that printed it, until the job has had its effect."""

import json
import re
import shlex

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

import incli
from devkit.demo.hooks import hooks
from devkit.demo.postbox import postbox
from docpages import sql_blocks
from factories.entities import add_entities, make_stale, make_type, stale
from factories.jobs import call, enqueue, job, make_due, make_kind, make_tenant, status, statuses, value
from factories.outbox import make_endpoint, make_event
from installed import hand_to_plain_owner
from jobrunner import schema
from jobrunner.kinds import HANDLERS
from runnerkit import eventually, jobrunner, run
from servers.cluster import database

pytestmark = pytest.mark.usefixtures("template")  # which creates the logins of the roles

MAIL = {"to": ["ann@example.org"], "subject": "Your code", "text": "It is 4711."}
IMPORT = "import places.csv --tenant acme --type place --key code"
# The commands that ask for a built-in job, with their exit code beside the engine alone.
REQUESTS = {
    "enqueue reindex": 1,
    "enqueue email_send": 1,
    IMPORT: 2,
    "imports list": 2,
    "webhooks list": 2,
}
DECORATED = """
from jobrunner import Jobs

jobs = Jobs()


@jobs.handler(max_attempts=1, redact=["card"])
def charge(card: str):
    raise ValueError("declined")
"""


@pytest.fixture(scope="module")
def engine_template(pg_server):
    with database(pg_server) as dsn:
        schema.migrate(dsn, engine_only=True)
        yield conninfo_to_dict(dsn)["dbname"]


@pytest.fixture
def engine_dsn(pg_server, engine_template):
    with database(pg_server, engine_template) as dsn:
        yield dsn


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    (tmp_path / "places.csv").write_text("code\n1\n")
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def smtp():
    """A mail server, and the settings that lead to it."""
    with postbox() as (box, port):
        settings = {"HOST": "127.0.0.1", "PORT": str(port), "FROM": "mdm@example.org", "TLS": "none"}
        yield box, {f"JOBRUNNER_SMTP_{name}": setting for name, setting in settings.items()}


def as_role(dsn, role):
    return make_conninfo(dsn, user=f"test_{role}")


def quoted(message):
    """Return the only command that a message quotes."""
    [command] = set(re.findall(r"`([^`]+)`", message))
    return command


def follow(dsn, message):
    program, *arguments = shlex.split(quoted(message))
    assert program == "jobrunner"
    code, _, err = run(dsn, *arguments)
    assert code == 0, err


def has_platform_tables(conn):
    return value(conn, "select to_regclass('mdm.ddm_entity') is not null")


def test_platform_kinds_are_the_built_in_kinds_that_the_engine_lacks(engine_dsn, connect):
    of_engine = value(connect(dsn=engine_dsn), "select array_agg(job_kind) from mdm.aa_job_kind")
    assert HANDLERS.keys() - of_engine == schema.PLATFORM_KINDS


def test_headline_command_leads_from_an_empty_database_to_a_reindex(empty_dsn, connect):
    code, _, message = run(empty_dsn, "--kinds", "reindex")
    assert code == 3
    for request in REQUESTS:
        code, _, other = incli.run(empty_dsn, *request.split())
        assert code == 3
        assert quoted(other) == quoted(message)
    follow(empty_dsn, message)
    conn = connect(dsn=empty_dsn)
    add_entities(conn, make_tenant(conn), make_type(conn, searchable=["name"]), [{"name": "Essen"}])
    make_stale(conn)
    assert incli.run(empty_dsn, "enqueue", "reindex")[0] == 0
    assert run(empty_dsn, "--kinds", "reindex", "--drain")[0] == 0
    assert stale(conn) == 0


def test_commands_beside_the_engine_lead_to_the_built_in_jobs(engine_dsn, connect):
    messages = ""
    for request, exit_code in REQUESTS.items():
        code, _, message = incli.run(engine_dsn, *request.split())
        assert code == exit_code
        assert "the built-in kinds are not installed" in message
        messages += message
    for selection, exit_code in (("reindex", 0), ("reindex,cleanup_*", 0), ("bulk_*", 0), ("index_sync", 3)):
        code, _, log = run(engine_dsn, "--kinds", selection, "--drain", JOBRUNNER_DDL_DSN=engine_dsn)
        assert code == exit_code
        assert "the built-in kinds are not installed" in log.splitlines()[-1]
        messages += log
    follow(engine_dsn, messages)
    conn = connect(dsn=engine_dsn)
    make_tenant(conn, "acme")
    make_type(conn, "place")
    assert incli.run(engine_dsn, *IMPORT.split())[0] == 0
    assert run(engine_dsn, "--kinds", "bulk_import", "--drain")[0] == 0
    assert value(conn, "select entity_key from mdm.ddm_entity") == "1"


def test_installation_without_roles_is_told_no_command_that_cannot_work(empty_dsn, connect):
    owner = hand_to_plain_owner(empty_dsn)
    schema.migrate(owner, no_roles=True)
    for request, exit_code in (REQUESTS | {"--kinds reindex --drain": 0}).items():
        code, _, message = run(owner, *request.split())
        assert code == exit_code
        assert "installation.md#add-the-built-in-jobs" in message
        assert "`" not in message
    second = as_role(empty_dsn, "mdm_producer")
    for has_usage, exit_code in ((False, 3), (True, 1)):
        if has_usage:
            connect(dsn=owner).execute("grant usage on schema mdm to test_mdm_producer")
        for request in ("enqueue cleanup_jobs", "--drain"):
            code, _, message = run(second, *request.split())
            assert code == exit_code
            assert "roles.md#without-roles" in message
            assert "mdm_" not in message


def test_runner_serves_the_kinds_that_it_names_once_they_are_installed(engine_dsn, connect, smtp):
    box, settings = smtp
    conn = connect(dsn=engine_dsn)
    tenant = make_tenant(conn)
    make_kind(conn, "email_send", redact=["subject"])
    make_kind(conn, "outbox_dispatch")
    early = [enqueue(conn, "email_send", MAIL, tenant_id=tenant), enqueue(conn, "outbox_dispatch")]
    arguments = ("--kinds", "email_send,outbox_dispatch,reindex")
    settings["JOBRUNNER_WEBHOOK_ALLOW"] = "127.0.0.0/8"
    with hooks() as consumer, jobrunner(as_role(engine_dsn, "mdm_worker"), *arguments, **settings) as runner:
        errors = [eventually(lambda job_id=job_id: job(conn, job_id)["last_error"]) for job_id in early]
        assert len(runner.events("kind_not_installed")) == 2
        assert len(runner.events("kind_not_registered")) == 1
        assert "Traceback" not in runner.log

        follow(engine_dsn, " ".join([*errors, runner.log]))
        make_due(conn, *early)
        make_endpoint(conn, tenant, consumer.url())
        make_event(conn, tenant)
        enqueue(conn, "reindex")
        eventually(lambda: statuses(conn).keys() == {"done"} and consumer.received)
    assert box.recipients == [["ann@example.org"]]
    code, shown, _ = incli.run(as_role(engine_dsn, "mdm_monitor"), "jobs", "show", str(early[0]))
    assert code == 0
    assert "ann@example.org" in shown
    assert "is 4711" not in shown
    assert "Your code" not in shown


def test_applications_own_reindex_keeps_its_jobs(engine_dsn, connect, folder):
    (folder / "own.py").write_text("HANDLERS = {'reindex': lambda job, ctx: 'mine'}")
    conn = connect(dsn=engine_dsn)
    make_kind(conn, "reindex")
    job_id = json.loads(incli.run(engine_dsn, "enqueue", "reindex")[1])

    for options in ((), ("--except-kinds", "cleanup_jobs")):
        code, _, log = run(engine_dsn, "--drain", *options)
        assert code == 0
        [warning] = log.splitlines()
        assert "if reindex is a kind of your own, name its module with --handlers" in warning
        assert job(conn, job_id)["attempts"] == 0

    code, _, log = run(engine_dsn, "--handlers", "own", "--kinds", "reindex", "--drain")
    assert (code, log) == (0, "")
    assert status(conn, job_id) == "done"
    make_kind(conn, "reindex", enabled=False)
    assert "migrate" not in incli.run(engine_dsn, "enqueue", "reindex")[2]


def test_repair_of_the_engine_adds_no_platform_table(engine_dsn, connect):
    conn = connect(dsn=engine_dsn)
    conn.execute("drop view mdm.v_job_dlq")
    code, _, message = incli.run(engine_dsn, "dlq", "list")
    assert code == 3
    _, report, _ = incli.run(engine_dsn, *quoted(message).split()[1:])
    follow(engine_dsn, report)
    assert incli.run(engine_dsn, "dlq", "list")[0] == 0
    assert not has_platform_tables(conn)


def test_repair_of_the_reindex_view_keeps_the_built_in_jobs(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("drop view mdm.v_reindex_progress")
    assert run(fresh_dsn, "migrate", "--engine")[0] == 3
    follow(fresh_dsn, incli.run(fresh_dsn, "doctor")[1])
    assert value(conn, "select count(*) from mdm.v_reindex_progress") == 0
    call(connect(dsn=fresh_dsn, role="mdm_producer"), "send_email", tenant_id=make_tenant(conn), **MAIL)
    assert statuses(conn) == {"pending": 1}


def test_advice_for_a_decorated_handler_keeps_its_settings(engine_dsn, connect, folder):
    (folder / "shop.py").write_text(DECORATED)
    runner = (as_role(engine_dsn, "mdm_worker"), "--handlers", "shop", "--drain")
    request = (engine_dsn, "enqueue", "charge", "--payload", '{"card": "4111-1111"}')
    code, _, log = run(*runner)
    assert code == 0
    follow(engine_dsn, log + incli.run(*request)[2].replace("MODULE", "shop"))
    job_id = incli.run(*request)[1].strip()
    assert run(*runner)[0] == 0
    conn = connect(dsn=engine_dsn)
    assert statuses(conn) == {"dlq": 1}
    assert "4111-1111" not in incli.run(as_role(engine_dsn, "mdm_monitor"), "jobs", "show", job_id)[1]
    assert not has_platform_tables(conn)


def test_advice_for_a_dict_of_handlers_works_from_an_empty_database(empty_dsn, connect, folder):
    (folder / "plain.py").write_text("HANDLERS = {'hello': lambda job, ctx: None}")
    arguments = ("--handlers", "plain", "--drain")
    follow(empty_dsn, run(empty_dsn, *arguments)[2])
    connect(dsn=empty_dsn, role="mdm_admin").execute(quoted(run(empty_dsn, *arguments)[2]))
    conn = connect(dsn=empty_dsn)
    enqueue(conn, "hello")
    assert run(empty_dsn, *arguments)[0] == 0
    assert statuses(conn) == {"done": 1}
    assert not has_platform_tables(conn)


@pytest.mark.parametrize("options", [(), ("--processes", "2")])
def test_drain_names_the_setting_that_its_due_mail_needs(fresh_dsn, connect, smtp, options):
    box, settings = smtp
    conn = connect(dsn=fresh_dsn)
    drain = (as_role(fresh_dsn, "mdm_worker"), "--drain", *options)
    call(conn, "send_email", tenant_id=make_tenant(conn), **MAIL)
    code, _, log = run(*drain)
    assert code == 0
    [warning] = log.splitlines()
    [variable] = re.findall(r"(\w+) is not set", warning)
    assert variable in settings
    assert run(*drain, **settings)[::2] == (0, "")
    assert box.recipients == [["ann@example.org"]]


def test_drain_says_nothing_of_mail_that_has_a_runner(dsn, conn, tenant):
    call(conn, "send_email", tenant_id=tenant, **MAIL)
    conn.execute("select mdm.announce_runner('mailer', '{email_send}')")
    assert run(dsn, "--drain")[::2] == (0, "")


@pytest.mark.parametrize(
    ("command", "role"),
    [
        ("enqueue reindex", "mdm_producer"),
        ("status", "mdm_monitor"),
        ("webhooks list", "mdm_monitor"),
        ("pause reindex", "mdm_admin"),
        ("--kinds reindex --drain", "mdm_worker"),
    ],
)
def test_login_without_a_role_is_told_the_one_that_its_command_needs(fresh_dsn, connect, command, role):
    conn = connect(dsn=fresh_dsn)
    conn.execute("create role newcomer login")
    newcomer = make_conninfo(fresh_dsn, user="newcomer")
    try:
        code, _, message = run(newcomer, *command.split())
        assert code == 3
        assert re.findall(r"grant (\w+) to this login", message) == [role]
        conn.execute(f"grant {role} to newcomer")
        assert run(newcomer, *command.split())[0] == 0
    finally:
        conn.execute("drop role newcomer")


def test_uninstall_tells_a_login_without_a_role_to_use_the_installers(dsn, conn):
    conn.execute("create role newcomer login")
    try:
        code, _, message = run(make_conninfo(dsn, user="newcomer"), "uninstall", "--yes")
    finally:
        conn.execute("drop role newcomer")
    assert code == 3
    assert "the login that installed the schema" in message


def test_checklist_hides_the_bodies_of_a_handmade_mail_kind(dsn, conn, connect, tenant):
    make_kind(conn, "email_send", redact=["subject"])
    show = (as_role(dsn, "mdm_monitor"), "jobs", "show", str(enqueue(conn, "email_send", MAIL, tenant_id=tenant)))
    assert "is 4711" in incli.run(*show)[1]
    [remedy] = [sql for sql in sql_blocks("docs/reference/older-upgrades.md", "To 0.15.0") if "'email_send'" in sql]
    connect(role="mdm_admin").execute(remedy)
    assert "is 4711" not in incli.run(*show)[1]
    assert "Your code" not in incli.run(*show)[1]
