"""An upgrade says beforehand that it will stop the queue to build an index, and never stops a platform's writers."""

import re
import subprocess
import sys

from factories.entities import make_type
from factories.jobs import make_tenant, value
from jobrunner import schema
from servers.cluster import ROOT

ANNOUNCEMENTS = ROOT / "sql" / "setup" / "announce_index_builds.sql"
UNDO = """
    drop index mdm.ix_aa_job_tenant_history;
    delete from mdm.aa_schema_migration where id = '0055_tenant_history';
    delete from mdm._yoyo_migration where migration_id = '0055_tenant_history'"""
# One job on each page.
GROW = """
    alter table mdm.aa_job set (fillfactor = 10);
    insert into mdm.aa_job (job_kind, priority, max_attempts, last_error)
    select 'reindex', 100, 1, repeat('x', 500) from generate_series(1, 6500)"""


def migrate(dsn, *options):
    """Run the real command, because in this process pytest would take its log."""
    command = [sys.executable, "-m", "jobrunner", "migrate", "--dsn", dsn, *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_migrate_announces_a_long_build_and_names_the_concurrent_one(fresh_dsn, connect, caplog):
    conn = connect(dsn=fresh_dsn)
    conn.execute(UNDO)
    schema.check(fresh_dsn)
    conn.execute(GROW)
    checked = migrate(fresh_dsn, "--check")
    assert checked.returncode == 3
    [statement] = re.findall(r"create index concurrently .* completed_at is not null", checked.stderr)
    assert statement in (ROOT / "docs" / "reference" / "older-upgrades.md").read_text(encoding="utf-8")

    migrated = migrate(fresh_dsn)
    assert migrated.returncode == 0
    assert migrated.stderr.count("0055_tenant_history builds an index on mdm.aa_job") == 1

    conn.execute(UNDO)
    conn.execute(statement)
    schema.check(fresh_dsn)
    assert "builds an index" not in caplog.text, "the table was small, and then the index existed"


def test_every_later_index_on_a_table_that_grows_with_the_jobs_is_announced():
    built = re.compile(r"create (?:unique )?index (\w+) on mdm\.(aa_job|aa_job_step|aa_job_value|aa_audit_log)\b")
    announced = ANNOUNCEMENTS.read_text(encoding="utf-8")
    for path in sorted((ROOT / "sql" / "migrations").glob("*.sql"))[9:]:  # the first release had nine
        text = path.read_text(encoding="utf-8")
        for index, table in built.findall(text):
            assert f"create table mdm.{table} " in text or f"('{path.stem}', '{table}', '{index}'" in announced


def test_optional_index_is_built_only_on_a_small_and_idle_stand_in(fresh_dsn, connect):
    conn, writer = connect(dsn=fresh_dsn), connect(dsn=fresh_dsn)
    drop = "drop index mdm.ix_ddm_entity_tenant_type"
    exists = "select to_regclass('mdm.ix_ddm_entity_tenant_type') is not null"
    conn.execute(drop)
    with writer.transaction():
        writer.execute("delete from mdm.ddm_entity")
        beside_writer = migrate(fresh_dsn)
    assert beside_writer.returncode == 0
    assert "create index concurrently ix_ddm_entity_tenant_type" in beside_writer.stderr
    assert not value(conn, exists)

    assert "lacks an index" not in migrate(fresh_dsn).stderr
    assert value(conn, exists)

    conn.execute(drop)
    conn.execute(
        """insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
           select %s, %s, g::text, jsonb_build_object('note', repeat('x', 1000)) from generate_series(1, 1500) g""",
        (make_tenant(conn), make_type(conn)),
    )
    [statement] = re.findall(r"create index concurrently ix_ddm_entity_tenant_type [^)]*\)", migrate(fresh_dsn).stderr)
    assert not value(conn, exists)

    conn.execute(statement.replace("ix_ddm_entity_tenant_type", "their_own_name"))
    assert "lacks an index" not in migrate(fresh_dsn).stderr


def test_index_on_the_spellings_of_keys_is_recognized_on_a_varchar(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("drop trigger ddm_entity_search_vector on mdm.ddm_entity")  # a platform's table has none
    conn.execute("alter table mdm.ddm_entity alter entity_key type varchar(200)")
    again = migrate(fresh_dsn)
    assert again.returncode == 0
    assert "lacks an index" not in again.stderr
    assert value(conn, "select mdm._has_stem_index()")


def test_index_on_id_is_asked_for_unless_another_begins_with_it(fresh_dsn, connect):
    conn, writer = connect(dsn=fresh_dsn), connect(dsn=fresh_dsn)
    conn.execute("alter table mdm.ddm_entity drop constraint ddm_entity_pkey cascade, add primary key (tenant_id, id)")
    with writer.transaction():
        writer.execute("delete from mdm.ddm_entity")
        assert "create index concurrently ix_ddm_entity_id " in migrate(fresh_dsn).stderr
    conn.execute("create index on mdm.ddm_entity (id, tenant_id) with (fillfactor = 80)")
    with writer.transaction():
        writer.execute("delete from mdm.ddm_entity")
        done = migrate(fresh_dsn)
    assert done.returncode == 0
    assert "lacks an index" not in done.stderr


def test_no_later_migration_of_the_kinds_builds_an_index():
    _, *later = sorted((ROOT / "sql" / "kinds" / "migrations").glob("*.sql"))
    on_platform = re.compile(r"create (unique )?index \w+\s+on mdm\.(?!aa_job)")
    assert [path.name for path in later if on_platform.search(path.read_text(encoding="utf-8"))] == []
