"""A platform switches to the jobs, goes back and switches again, with the files that it takes from the guide."""

import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg
import pytest

from devkit.demo.hooks import answer
from doclogins import INSTALLER
from hostplatform.database import DEAD_MAIL, NORD, STOPPED_MAIL, CommandError, running_platform
from hostplatform.manual import ADOPTION, PREPARE, ROLES, SWITCH, Files, go_back, guide, recipes, search_vectors
from jobrunner import schema
from jobrunner.kinds import HANDLERS
from runnerkit import eventually, run
from servers.cluster import ROOT

ASIDE, MIGRATE, CONNECT = SWITCH
OLD_OPEN_JOBS = "select job_kind::text from mdm.aa_job where status in ('pending', 'running') order by 1"
OLD_SEND = """update mdm.aa_job set status = 'done', attempts = attempts + 1, completed_at = now()
    where id in (select id from mdm.aa_job where status = 'pending' and job_kind = 'email_send'
      and available_at <= now() order by priority, available_at limit 5 for update skip locked)
    returning payload ->> 'subject'"""
OLD_POST = "update mdm.aa_outbox_event set status = 'dispatched' where status = 'pending' returning event_type"
OLD_BACKLOG = """select (select count(*) from mdm.aa_job where status = 'pending' and job_kind = 'email_send')
    + (select count(*) from mdm.aa_outbox_event where status = 'pending')"""
# What the guide says stays after going back.
STAND_INS = "aa_import|jobs_import_row|jobs_outbox_event|aa_webhook_delivery|webhook_delivery_status"
STAYS = (
    r"^CREATE TYPE mdm\.audit_action ",
    r"^CREATE INDEX ix_entity_attribute|^COMMENT ON INDEX mdm\.ix_entity_attribute",
    rf"\bmdm\.({STAND_INS})\b|^GRANT \w+ ON SEQUENCE mdm\.aa_outbox_event_id_seq",
    r"^GRANT .* TO mdm_\w+$",
)


@pytest.fixture
def platform(tmp_path):
    with running_platform(tmp_path) as platform:
        platform.follow(ROLES)
        yield platform


def strict_files(key="A copy of the key"):
    """Return what the platform of strict.sql takes from the guide and the recipes."""
    extras = recipes(
        key,
        "An audit log with another name",
        "A view for the endpoints",
        "Import tables that do not fit",
    )
    steps = [*guide("Adopt again"), *search_vectors(), *recipes("Your own kinds"), *ADOPTION, *guide("Go back")]
    files = Files([*steps, *extras])
    files.texts["prepare.sql"] += "create policy mdm_jobs on mdm.aa_job to mdm_owner using (true);\n"
    return files


def mail(subject):
    return f"jsonb_build_object('to', array['ada@example.org'], 'subject', '{subject}', 'text', 'Hallo')"


def old_code_writes(platform, name):
    platform.execute(
        platform.app_dsn(),
        f"insert into mdm.aa_job (tenant_id, job_kind, payload) values ({NORD}, 'email_send', {mail(name)})",
        f"insert into mdm.aa_outbox_event (tenant_id, event_type) values ({NORD}, '{name}')",
        f"""insert into mdm.ddm_entity (tenant_id, entity_type_id, code, attributes)
            values ({NORD}, md5('city')::uuid, '{name}', '{{}}')""",
        "select from mdm.v_job_dlq, mdm.aa_import_row",
    )


def new_code_writes(platform, name):
    platform.execute(
        platform.app_dsn(),
        f"select mdm.enqueue_email({NORD}, {mail(name)})",
        f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, '{name}')",
        f"insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes) values ({NORD}, 'good', 4)",
    )


def old_workers_deliver(platform, name):
    """Complete the old mail job and the event of this name, and return how many of each were waiting."""
    sent = platform.conn.execute(f"""update mdm.aa_job set status = 'done'
        where status = 'pending' and payload ->> 'subject' = '{name}'""")
    posted = platform.conn.execute(f"""update mdm.aa_outbox_event set status = 'dispatched'
        where status = 'pending' and event_type = '{name}'""")
    return sent.rowcount, posted.rowcount


def upload(platform, key):
    (platform.folder / "cities.csv").write_text(f"code,name\n{key},Hamburg\n")
    arguments = ("import", str(platform.folder / "cities.csv"), "--tenant", "Nord", "--type", "city", "--key", "code")
    code, _, log = run(platform.app_dsn(), *arguments)
    assert code == 0, log


def assert_schema_is_as_prepared(platform, prepared):
    dump = platform.schema_dump()
    assert [each for each in prepared - dump if not re.search(STAYS[0], each)] == []
    assert [each for each in dump - prepared if not any(re.search(stays, each, re.DOTALL) for stays in STAYS)] == []
    platform.shell('pg_dump "$PLATFORM_DSN" --enable-row-security')


def failed_switch_can_be_taken_back(platform, files, prepared):
    platform.shell(ASIDE)
    go_back(platform, files, is_installed=False)
    assert platform.schema_dump() == prepared
    waiting = platform.column(OLD_OPEN_JOBS)

    platform.shell(ASIDE)
    platform.shell(MIGRATE)
    hidden = "create policy hidden on mdm.platform_aa_job as restrictive using (false)"
    invalid = f"insert into mdm.platform_aa_job (tenant_id, job_kind) values ({NORD}, 'email_send')"
    for obstacle, message in (
        (hidden, "the restrictive policy hidden hides rows"),
        (invalid, "needs 1 to 100 recipients"),
        (invalid.replace("email_send", "bulk_import"), "this import is not finished"),
    ):
        platform.conn.execute(obstacle)
        with pytest.raises(CommandError, match=message):
            platform.shell(CONNECT)
        platform.conn.execute(f"""
            drop policy if exists hidden on mdm.platform_aa_job;
            delete from mdm.platform_aa_job where tenant_id = {NORD} and payload = '{{}}'""")
    go_back(platform, files)
    # The installation has enqueued the scan too, and the index of the searchable attribute.
    assert platform.column(OLD_OPEN_JOBS) == sorted([*waiting, "index_sync", "virus_scan"])
    assert_schema_is_as_prepared(platform, prepared)


def switch_again(platform, files):
    platform.shell(ASIDE)
    platform.psql(INSTALLER, files.texts["again.sql"])
    platform.shell(MIGRATE)
    platform.shell(CONNECT)


def all_kinds_run(platform, key):
    upload(platform, key)
    platform.execute(
        platform.app_dsn(),
        f"select mdm.enqueue_job('cleanup_jobs', p_tenant_id => {NORD})",
        f"select mdm.request_reindex({NORD})",
        "update mdm.ddm_entity_type set is_external_source_target = not is_external_source_target",
    )
    platform.drain()
    export = {"job_kind": "export", "status": "pending", "last_error": None}
    assert platform.unfinished() == [DEAD_MAIL, STOPPED_MAIL, export]
    assert set(platform.column("select job_kind from mdm.aa_job where status = 'done'")) == set(HANDLERS)
    assert set(platform.column("select virus_scan_status::text from mdm.ddm_attachment")) == {"clean"}
    assert platform.column(f"select code from mdm.ddm_entity where entity_key = '{key}'") == [key]
    assert platform.column("select count(*) from mdm.ddm_entity where entity_key is distinct from code") == [0]
    platform.assert_healthy()


def application_cannot_use_what_was_made_for_the_jobs(platform):
    for statement in (
        "delete from mdm.aa_audit_log",
        "select from mdm.aa_webhook_delivery",
        "select from mdm.aa_outbox_event",
    ):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            platform.execute(platform.app_dsn(), statement)
    with psycopg.connect(platform.app_dsn()) as app:
        assert len(app.execute("select secret from mdm.aa_webhook_endpoint").fetchall()) == 1
        app.execute("select set_config('app.tenant_id', md5('Süd'), true)")
        assert app.execute("select secret from mdm.aa_webhook_endpoint").fetchall() == []
        assert app.execute("select address from mdm.aa_email_suppression").fetchall() == []


def platform_can_recreate_triggers_and_replace_its_functions(platform):
    triggers = platform.column("""select replace(pg_get_triggerdef(oid), 'CREATE', 'CREATE OR REPLACE') from pg_trigger
        where tgname ~ '^ddm_'""")
    assert len(triggers) == 3
    functions = """select pg_get_functiondef(oid) from pg_proc
        where proname in ('weighted_vector', 'copy_entity_key')"""
    definitions = platform.column(functions)
    assert len(definitions) == 2
    platform.execute(platform.dsn("platform"), *definitions, *triggers)


def test_platform_switches_goes_back_and_switches_again(platform):
    platform.load("strict.sql")
    files = strict_files()
    with platform.copy("rehearsal") as rehearsal:
        files.rehearse(rehearsal)

    versions = platform.column("select count(*) from mdm.ddm_entity_version")
    platform.shell(PREPARE)
    assert platform.column("select count(*) from mdm.ddm_entity_version") == versions
    prepared = platform.schema_dump()
    old_code_writes(platform, "prepared")
    failed_switch_can_be_taken_back(platform, files, prepared)

    switch_again(platform, files)
    keys_to_entities = "select conrelid::regclass::text from pg_constraint where conname ~ '^aa_import_row_entity_id'"
    assert platform.column(keys_to_entities) == ["mdm.platform_import_row"]
    platform.add_operators()
    application_cannot_use_what_was_made_for_the_jobs(platform)
    platform_can_recreate_triggers_and_replace_its_functions(platform)
    new_code_writes(platform, "switched")
    all_kinds_run(platform, "ham")

    platform.consumer.answers["/ok"] = answer(500)
    new_code_writes(platform, "handed back")
    platform.drain("outbox_dispatch")
    del platform.consumer.answers["/ok"]
    platform.consumer.received.pop()
    new_code_writes(platform, "handed back and forth")
    platform.execute(platform.app_dsn(), "update mdm.ddm_entity_type_attribute set sortable = attribute_key = 'area'")
    upload(platform, "kie")
    with pytest.raises(CommandError, match=r"the import .* is not finished"):
        go_back(platform, files)
    platform.drain("bulk_import")
    go_back(platform, files)
    assert_schema_is_as_prepared(platform, prepared)
    waiting = Counter(platform.column(OLD_OPEN_JOBS))
    assert waiting == {"email_send": 2, "virus_scan": 2, "index_sync": 1, "export": 1, "outbox_dispatch": 1}
    assert platform.column("select count(*) from mdm.ddm_attachment where virus_scan_status = 'pending'") == [2]
    assert old_workers_deliver(platform, "handed back") == (1, 1)
    old_code_writes(platform, "gone back")

    switch_again(platform, files)
    new_code_writes(platform, "switched again")
    all_kinds_run(platform, "bre")
    assert platform.column("select index_status::text from mdm.ddm_entity_type_attribute where sortable") == ["active"]
    once = ["was pending", "prepared", "switched", "handed back and forth", "gone back", "switched again"]
    assert platform.subjects() == sorted([*once, "was running"])
    assert sorted(each.body["type"] for each in platform.consumer.received) == sorted(once)
    assert platform.column("select event_type from mdm.platform_outbox_event where status = 'pending'") == []


@contextmanager
def repeating(dsn, *steps):
    """Call each step again and again, with a connection of its own. Any error fails the test."""
    stopped = threading.Event()

    def repeat(step):
        with psycopg.connect(dsn, autocommit=True) as conn:
            while not stopped.wait(0.02):
                with conn.transaction():
                    step(conn)

    with ThreadPoolExecutor() as pool:
        running = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            stopped.set()
            for each in running:
                each.result()


class Orders:
    """An application that sends a mail and an event for each order, and asks again for the mails of earlier ones."""

    def __init__(self):
        self.names = []
        self.sent = []
        self.posted = []

    def place(self, conn, outbox):
        """Return the keys to ask for."""
        name = f"order {len(self.names)}"
        conn.execute(f"insert into mdm.{outbox} (tenant_id, event_type) values ({NORD}, '{name}')")
        self.names.append(name)
        return name, self.names[len(self.names) // 3], self.names[len(self.names) * 3 // 4]

    def old_code(self, conn):
        for key in self.place(conn, "aa_outbox_event"):
            conn.execute(f"""insert into mdm.aa_job (tenant_id, job_kind, payload, idempotency_key)
                values ({NORD}, 'email_send', {mail(key)}, '{key}') on conflict do nothing""")

    def new_code(self, conn):
        for key in self.place(conn, "platform_outbox_event"):
            conn.execute(
                f"select mdm.enqueue_email({NORD}, {mail(key)}, jsonb_build_object('idempotency_key', '{key}'))"
            )

    def old_worker(self, conn):
        self.sent += [subject for (subject,) in conn.execute(OLD_SEND)]
        self.posted += [name for (name,) in conn.execute(OLD_POST)]

    def wait_for(self, count):
        wanted = len(self.names) + count
        eventually(lambda: len(self.names) >= wanted)


def test_each_mail_and_event_goes_out_once_across_the_switch_and_the_way_back(platform):
    platform.load("strict.sql")
    platform.conn.execute("""
        delete from mdm.aa_job where status in ('running', 'failed');
        create unique index on mdm.aa_job (tenant_id, job_kind, idempotency_key)""")
    files = strict_files("The entity's key")
    files.texts["restore.sql"] += "alter table mdm.ddm_entity rename entity_key to code;"
    with platform.copy("rehearsal") as rehearsal:
        files.rehearse(rehearsal)
    orders = Orders()
    app = platform.app_dsn()

    with repeating(app, orders.old_code):
        with repeating(app, orders.old_worker):
            platform.shell(PREPARE)
            eventually(lambda: len(orders.sent) > 5)
        orders.wait_for(5)
    for command in SWITCH:
        platform.shell(command)
    platform.add_operators()

    with repeating(app, orders.new_code):
        orders.wait_for(5)
        platform.shell(CONNECT)
        with platform.running("email_send", "outbox_dispatch"):
            wanted = orders.names[-1]
            eventually(lambda: wanted in platform.subjects() and len(platform.consumer.received) > 5)
        orders.wait_for(5)
    go_back(platform, files)

    with repeating(app, orders.old_worker):
        with repeating(app, orders.old_code):
            orders.wait_for(len(orders.names) // 2)
        eventually(lambda: platform.column(OLD_BACKLOG) == [0])
    everything = sorted([*orders.names, "was pending"])
    assert sorted([*orders.sent, *platform.subjects()]) == everything
    assert sorted([*orders.posted, *(each.body["type"] for each in platform.consumer.received)]) == everything
    old_code_writes(platform, "gone back")


def test_key_is_not_copied_while_a_forced_policy_hides_entities(platform):
    platform.load("strict.sql")
    platform.conn.execute("alter table mdm.ddm_entity force row level security")
    platform.follow(guide("Keep a reindex out of your history"))
    [block] = recipes("A copy of the key")
    with pytest.raises(CommandError, match="a policy hides entities"):
        platform.psql("platform", block.text)
    platform.psql(platform.server.user, block.text[block.text.index("do $$") :])
    assert platform.column("select entity_key from mdm.ddm_entity") == ["ber"]


def test_interrupted_preparation_is_resumed(platform):
    platform.load("strict.sql")
    files = strict_files()
    files.write(platform)
    with platform.copy("uninterrupted") as uninterrupted:
        uninterrupted.shell(PREPARE)
        expected = uninterrupted.schema_dump()
    with platform.conn.transaction():
        platform.conn.execute("select from mdm.webhook_subscription")
        with pytest.raises(CommandError, match="lock timeout") as raised:
            platform.shell(PREPARE)
    failed = int(re.findall(r"prepare\.sql:(\d+): ERROR", str(raised.value))[0]) - 1
    lines = files.texts["prepare.sql"].splitlines()
    settings = [line for line in lines[:failed] if line.startswith(("set ", "reset "))]
    platform.psql("platform", "\n".join([*settings, *lines[failed:]]))
    assert platform.schema_dump() == expected


def test_history_trigger_runs_as_its_caller_under_a_forced_policy(platform):
    platform.conn.execute("alter table mdm.ddm_entity_version force row level security")
    files = Files([*ADOPTION, *recipes("An audit log with another name")])
    files.replace("prepare.sql", "record_entity_version() security definer", "record_entity_version()")
    files.texts["prepare.sql"] += """
        grant insert on mdm.ddm_entity_version to mdm_owner;
        create policy mdm_jobs on mdm.ddm_entity_version to mdm_owner using (true);"""
    files.rehearse(platform)
    platform.add_operators()
    upload(platform, "ham")
    platform.drain("bulk_import")
    platform.execute(platform.app_dsn(), "update mdm.ddm_entity set attributes = attributes where entity_key = 'ber'")
    assert platform.column("select count(*) from mdm.ddm_entity_version") == [3]


def test_jobs_fill_serial_columns_of_tables_and_behind_views(platform):
    platform.execute(
        platform.dsn("platform"),
        "alter table mdm.aa_email_log add column line_no bigserial",
        "alter table mdm.audit_trail add column line_no bigserial",
        "alter table mdm.ddm_entity add column line_no serial",
    )
    Files([*ADOPTION, *recipes("An audit log with another name")]).rehearse(platform)
    upload(platform, "ham")
    platform.drain("email_send", "bulk_import")
    assert platform.subjects() == ["was pending", "was running"]
    assert platform.column("select entity_key from mdm.ddm_entity order by line_no") == ["ber", "ham"]


def test_trigger_fills_a_mandatory_column_of_the_audit_log(platform):
    platform.execute(platform.dsn("platform"), "create table mdm.aa_audit_log (target_table text not null)")
    platform.follow(recipes("Mandatory columns"))
    platform.execute(
        platform.app_dsn(),
        "insert into mdm.aa_audit_log (object_type) values ('job')",
        "insert into mdm.aa_audit_log (target_table) values ('ddm_entity')",
    )
    assert platform.column("select target_table from mdm.aa_audit_log") == ["job", "ddm_entity"]


@contextmanager
def traffic(platform, writers=(slice(None), slice(None, None, -1))):
    """Let writers lock the platform's tables, by default in opposite orders. Any error of theirs fails the test."""
    statements = [
        f"insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes) values ({NORD}, 'good', 4)",
        "update mdm.ddm_entity_type_attribute set required = required where false",
        "update mdm.ddm_entity_type set on_delete = on_delete where false",
        "update mdm.ddm_entity set attributes = attributes where false",
        f"insert into mdm.aa_outbox_event (tenant_id, event_type) values ({NORD}, 'traffic')",
    ]
    dsn = platform.app_dsn()
    stopped = threading.Event()

    def write(ordered):
        with psycopg.connect(dsn, autocommit=True) as conn:
            while not stopped.is_set():
                with conn.transaction():
                    for statement in ordered:
                        conn.execute(statement)
                        stopped.wait(0.02)

    with ThreadPoolExecutor() as pool:
        running = [pool.submit(write, statements[which]) for which in writers]
        try:
            yield
        finally:
            stopped.set()
            for writer in running:
                writer.result()


def prepare_fitting_files(platform):
    platform.load("fitting.sql")
    needless = guide("Set your own tables aside", "Feed the outbox", "Move your jobs")
    steps = [block for block in ADOPTION if block not in needless]
    files = Files([*steps, *recipes("An audit log with another name")])
    with platform.copy("rehearsal") as rehearsal:
        files.rehearse(rehearsal)


def test_plain_sql_installs_beside_writers_in_one_transaction(platform):
    prepare_fitting_files(platform)
    platform.shell(PREPARE)
    with traffic(platform, writers=(slice(None), slice(2, None, -1))):
        platform.execute(platform.dsn(INSTALLER), schema.plain_sql())
        eventually(lambda: platform.column("select id from mdm.aa_job where job_kind = 'virus_scan'"))


@pytest.mark.parametrize(
    "migrate",
    [MIGRATE, pytest.param(f'psql "$INSTALLER_DSN" -f {ROOT}/sql/install.sql', marks=pytest.mark.release)],
    ids=["migrate", "psql"],
)
def test_platform_with_nothing_to_rename_keeps_running(platform, migrate):
    prepare_fitting_files(platform)
    uploads = "select count(*) from mdm.ddm_attachment"
    with traffic(platform):
        for command in PREPARE, migrate, *[CONNECT.replace("--single-transaction", "")] * 2:
            platform.shell(command)
            before = platform.column(uploads)
            eventually(lambda before=before: platform.column(uploads) > before)
    platform.add_operators()
    platform.execute(platform.app_dsn(), f"select mdm.enqueue_email({NORD}, {mail('new')})")
    platform.drain()
    assert platform.unfinished() == []
    assert platform.subjects() == ["new"]
    assert platform.column("select min(id) from mdm.aa_job") == [2001]  # after those in the email log
    assert set(platform.column("select virus_scan_status::text from mdm.ddm_attachment")) == {"clean"}
    assert [len(platform.consumer.received)] == platform.column("select count(*) from mdm.aa_outbox_event")
