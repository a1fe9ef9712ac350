"""Doing what `doctor` or a warning says, or the section that it links to, with ordinary logins, harms nothing."""

import json
import re
from contextlib import closing

import psycopg
import pytest

from copies import dump_text
from doclogins import INSTALLER, as_login, installed_server, page_database
from docpages import Psql, blocks, environment
from factories.jobs import age, call, claim_one, enqueue, make_kind, make_tenant, status, statuses, value
from incli import run
from installed import bind_to_tenant, program
from jobrunner import schema
from runnerkit import TERM, drain, eventually, jobrunner, options, serving
from runnerkit import run as run_runner
from servers.cluster import ROOT, database

LINK = re.compile(r"(docs/[a-z/-]+\.md)#([a-z0-9_-]+)")
HEADING = re.compile(r"#{2,} (.*)")


@pytest.fixture(scope="module")
def server():
    with installed_server() as running:
        yield running


class Site:
    """A database with the logins that the manual introduces."""

    def __init__(self, logins, connect):
        self._uri = logins.uri
        self._connect = connect
        for role in ("mdm_producer", "mdm_worker", "mdm_admin"):
            logins.name((role,))

    def dsn(self, login):
        return as_login(self._uri, login)

    def session(self, login):
        return self._connect(dsn=self.dsn(login))


@pytest.fixture
def engine(server, connect):
    with page_database(server, built_in_kinds=False) as logins:
        site = Site(logins, connect)
        make_kind(site.session("ops"), "greet")
        yield site


@pytest.fixture
def platform(server, connect):
    with page_database(server, built_in_kinds=True) as logins:
        yield Site(logins, connect)


def section(message):
    """Return the text and the code blocks of the section that a message links to."""
    page, anchor = LINK.search(message).groups()
    lines = (ROOT / page).read_text(encoding="utf-8").splitlines()
    headings = {number: found[1] for number, line in enumerate(lines) if (found := HEADING.fullmatch(line))}
    [start] = [n for n, title in headings.items() if re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") == anchor]
    end = min((number for number in headings if number > start), default=len(lines))
    return "\n".join(lines[start:end]), [block.text for block in blocks(ROOT / page) if start < block.line <= end]


def quoted(text, start):
    """Return the first command in backticks or double quotes that starts like this."""
    return re.search(rf'([`"])({re.escape(start)}.*?)\1', text)[2]


def remedies(dsn):
    """Return the remedies of the checks of `doctor` that did not pass."""
    findings = json.loads(run(dsn, "doctor", "--json")[1])
    return {each["check"]: each["remedy"] for each in findings if each["state"] in ("warn", "fail")}


def warning(conn, item):
    return value(conn, "select min(warning) from mdm.v_job_health where item = %s", item)


def backdate(site):
    site.session(INSTALLER).execute(
        """update mdm.aa_job
           set created_at = created_at - interval '1 hour', available_at = available_at - interval '1 hour',
             due_at = due_at - interval '1 hour', claimed_at = claimed_at - interval '1 hour'"""
    )


def test_advice_after_a_first_binding_keeps_the_queue_monitoring_and_backups_working(server, engine):
    installer = engine.session(INSTALLER)
    installer.execute("create role north login in role mdm_producer")
    engine.session(server.user).execute("create role backup login bypassrls in role pg_read_all_data")
    bind_to_tenant(installer, "north", make_tenant(installer, "North"))

    _, [_example, principals, _binding, restriction] = section(remedies(engine.dsn("ops"))["tenants"])
    installer.execute(principals)
    installer.execute(restriction)

    assert not {"tenants", "tenant reads"} & set(remedies(engine.dsn("ops")))
    job_id = enqueue(engine.session("shop"), "greet", {"name": "Ada Lovelace"})
    assert re.search(r"^greet +1 ", run(engine.dsn("ops"), "status")[1], re.MULTILINE)
    assert b"Ada Lovelace" in dump_text(server.server, engine.dsn("backup"))
    drain(engine.dsn("runner"), {"greet": lambda job, ctx: None})
    assert status(installer, job_id) == "done"
    installer.execute("alter role north rename to renamed")
    assert call(engine.session("renamed"), "get_job", job_id=job_id) == []


def test_advice_for_a_backup_login_without_a_principal_keeps_its_dumps_complete(server, engine):
    installer = engine.session(INSTALLER)
    _, [_example, principals, _binding, restriction] = section("docs/explanation/roles.md#restrict-a-login-to-a-tenant")
    installer.execute(principals)
    installer.execute(restriction)
    job_id = enqueue(engine.session("shop"), "greet", {"name": "Ada Lovelace"})
    engine.session(server.user).execute("create role backup login in role pg_read_all_data")
    engine.session(server.user).execute("create role stranger login in role mdm_producer")

    _, [one_principal] = section(remedies(engine.dsn("ops"))["tenant reads"])
    installer.execute(one_principal)

    assert call(engine.session("stranger"), "get_job", job_id=job_id) == []
    assert "tenant reads" not in remedies(engine.dsn("ops"))
    assert b"Ada Lovelace" in dump_text(server.server, engine.dsn("backup"), "--enable-row-security")


def test_advice_for_a_platform_s_entities_builds_the_index_and_opens_nothing_else(server, platform):
    superuser = platform.session(server.user)
    superuser.execute(
        """create role platform login;
           create role index_builder login in role mdm_indexer;
           grant usage, create on schema mdm to platform;
           create table mdm.payroll as select 1 as salary;
           alter table mdm.payroll owner to platform;
           alter table mdm.ddm_entity owner to platform;
           insert into mdm.ddm_entity_type (type_key) values ('airport');
           insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, sortable)
           select id, 'city', true from mdm.ddm_entity_type"""
    )

    def build():
        ddl_dsn = platform.dsn("index_builder")
        return run_runner(platform.dsn("runner"), "--kinds", "index_sync", "--drain", JOBRUNNER_DDL_DSN=ddl_dsn)

    code, _, log = build()
    assert code == 2, log
    assert "grant" not in log
    text, [statements] = section(log)
    superuser.execute(quoted(text, "create role"))
    superuser.execute(statements)

    code, _, log = build()
    assert code == 0, log
    assert value(superuser, "select index_status::text from mdm.ddm_entity_type_attribute") == "active"
    builder = platform.session("index_builder")
    for statement in ("table mdm.payroll", "delete from mdm.payroll", "table mdm.aa_job", "set role platform"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            builder.execute(statement)
    platform.session("platform").execute("alter table mdm.ddm_entity add column note text")


def test_advice_for_a_hung_job_runs_it_again_in_its_order(engine):
    installer, ops = engine.session(INSTALLER), engine.session("ops")
    installer.execute("create table public.effect (job_id bigint, label text, pid int)")
    make_kind(ops, "loud", strict_order=True, max_attempts=1)
    job_ids = [enqueue(ops, "loud", {"until": "never"}, lock_key="k") for _ in range(3)]

    with jobrunner(engine.dsn("runner"), *options(["loud"], "--grace", "0.1")) as runner:
        pid = eventually(lambda: value(installer, "select min(pid) from public.effect"))
        backdate(engine)
        said = eventually(lambda: warning(ops, "oldest due"))
        assert re.search(rf"restart the runner \S+/{pid}, and the job runs again\. Only afterwards, give loud", said)
        runner.signal(TERM)
        runner.end()
    make_kind(ops, "loud", handler_timeout="1 minute")

    ran = []
    with serving(engine.dsn("runner"), {"loud": lambda job, ctx: ran.append(job.id)}):
        eventually(lambda: statuses(installer) == {"done": 3})
    assert ran == job_ids


def test_advice_for_a_sql_job_without_a_runner_runs_only_that_kind(engine):
    installer, ops = engine.session(INSTALLER), engine.session("ops")
    installer.execute("create function public.step(mdm.aa_job) returns boolean language sql return true")
    for kind in ("null", "other"):  # an array literal would take the first for NULL
        make_kind(installer, kind, step_function="public.step")
    job_id = enqueue(ops, "null")
    backdate(engine)
    other_id = enqueue(ops, "other")

    command = quoted(warning(ops, "no runner"), "call ")
    assert command in value(ops, "select detail from mdm.explain_job(%s) where reason = 'no live runner'", job_id)
    ops.execute(command)

    assert status(installer, job_id) == "done"
    assert status(installer, other_id) == "pending"


@pytest.mark.parametrize("way", ["jobrunner jobs cancel", "select * from mdm.stop_jobs"])
def test_advice_for_jobs_whose_handler_is_gone_ends_the_warning(engine, way):
    ops = engine.session("ops")
    enqueue(ops, "greet")
    backdate(engine)
    enqueue(ops, make_kind(ops, "other"))

    command = quoted(section(warning(ops, "no runner"))[0], way).replace("KIND", "greet")
    if way.startswith("select"):
        ops.execute(command)
    else:
        assert run(engine.dsn("ops"), *command.split()[1:], "--yes")[0] == 0

    assert warning(ops, "no runner") is None
    assert statuses(engine.session(INSTALLER)) == {"failed": 1, "pending": 1}


def test_sql_for_a_vanished_runner_returns_its_jobs(engine):
    installer, ops, worker = (engine.session(login) for login in (INSTALLER, "ops", "runner"))
    worker_id = "web-1/7/0b1c8e0e-5f0a-4c53-9a77-3f1d2c4b5a69"
    job_id = enqueue(ops, "greet")
    claim_one(worker, "greet", worker_id=worker_id)
    worker.execute("call mdm.heartbeat(%s, '{greet}', '{}', '{}')", [worker_id])
    age(installer, job_id)
    installer.execute("update mdm.aa_job_runner set expires_at = now()")

    listing, recovery = section(warning(ops, "vanished runner"))[1][0].splitlines()
    [(runner_id, *_)] = ops.execute(listing)
    ops.execute(recovery.replace("HOST/PID/UUID", runner_id))

    assert status(installer, job_id) == "pending"
    assert warning(ops, "vanished runner") is None


def test_advice_for_a_damaged_engine_repairs_it_without_adding_the_built_in_jobs(engine):
    installer, ops = engine.session(INSTALLER), engine.session("ops")
    installer.execute("alter table mdm.aa_job disable trigger user")
    text, _ = section(warning(ops, "disabled triggers"))
    installer.execute("drop view mdm.v_job_health")
    found = remedies(engine.dsn(INSTALLER))
    command = quoted(text.partition("The engine alone")[2], "jobrunner ")
    assert {quoted(found[check], "jobrunner ") for check in ("migrations", "upkeep")} == {command}

    assert run(engine.dsn(INSTALLER), *command.split()[1:])[0] == 0

    assert warning(ops, "disabled triggers") is None
    assert value(installer, "select to_regclass('mdm.ddm_entity')") is None


def test_advice_for_a_superuser_s_queue_allows_bindings_and_keeps_the_jobs(server, engine, connect, tmp_path):
    with database(server) as dsn:
        schema.migrate(dsn, no_roles=True)
        superuser = connect(dsn=dsn)
        superuser.execute("grant usage on schema mdm to shop; grant execute on function mdm.get_job to shop")
        job_id = enqueue(superuser, make_kind(superuser, "greet"))
        tenant_id = make_tenant(superuser)
        with pytest.raises(psycopg.Error) as refusal, superuser.transaction():
            bind_to_tenant(superuser, "shop", tenant_id)

        [statements] = section(refusal.value.diag.message_hint)[1]
        with closing(Psql(environment(dsn, program(server.server, "psql").parent), tmp_path)) as psql:
            assert [line for line in psql.run(statements) if "ERROR" in line] == []
        owner_dsn = as_login(dsn, "queue_owner")
        schema.migrate(owner_dsn, engine_only=True)

        shop = connect(dsn=as_login(dsn, "shop"))
        assert len(call(shop, "get_job", job_id=job_id)) == 1
        bind_to_tenant(connect(dsn=owner_dsn), "shop", tenant_id)
        assert call(shop, "get_job", job_id=job_id) == []
        drain(owner_dsn, {"greet": lambda job, ctx: None})
        assert status(superuser, job_id) == "done"
        assert not {"migrations", "grants", "isolation"} & set(remedies(owner_dsn))


def test_advice_for_the_vacuum_settings_restores_them(engine):
    installer = engine.session(INSTALLER)
    installer.execute("alter table mdm.aa_job set (autovacuum_vacuum_scale_factor = 0.2)")
    installer.execute(section(remedies(engine.dsn("ops"))["autovacuum"])[1][0])
    assert "autovacuum" not in remedies(engine.dsn("ops"))
