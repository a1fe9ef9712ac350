"""The files that a platform has written by the guide of 0.16.0, which created the triggers itself."""

import psycopg
import pytest

from doclogins import INSTALLER
from docpages import blocks
from hostplatform.database import NORD, running_platform
from hostplatform.manual import PREPARE, ROLES, SWITCH, Files, go_back, guide, recipes, remove_obstacles
from jobrunner import schema
from releases.versions import execute, printed_by
from servers.cluster import ROOT

COMMIT = "ab776c55"
ASIDE, MIGRATE, CONNECT = SWITCH
TRIGGERS = "select tgname from pg_trigger where tgfoid::regproc::text ~ '^mdm.enqueue_' order by 1"


@pytest.mark.parametrize("installed_by", ["0.16.0", "this release"])
def test_old_files_still_run_and_each_change_enqueues_one_job(tmp_path, installed_by):
    page = tmp_path / "guide.md"
    page.write_text(execute("git", "-C", ROOT, "show", f"{COMMIT}:docs/built-in-jobs/platform-tables.md"), "utf-8")
    old = [block for block in blocks(page) if block.lines[0].endswith(".sql") and block.language == "sql"]
    files = Files([*old, *recipes("An audit log with another name")])
    with running_platform(tmp_path) as platform:
        platform.follow(ROLES)
        files.write(platform)
        platform.shell(PREPARE)
        platform.shell(ASIDE)
        remove_obstacles(platform)
        if installed_by == "0.16.0":
            with psycopg.connect(platform.dsn(INSTALLER), autocommit=True) as conn:
                conn.execute(printed_by(COMMIT).encode())
        else:
            platform.shell(MIGRATE)
        platform.shell(CONNECT)
        triggers = platform.column(TRIGGERS)
        assert len(triggers) == 5
        schema.migrate(platform.dsn(INSTALLER))
        assert platform.column(TRIGGERS) == triggers

        platform.add_operators()
        platform.execute(
            platform.app_dsn(),
            f"insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes) values ({NORD}, 'good', 4)",
            f"select mdm.send_email({NORD}, '{{blocked@example.org, bob@example.org}}', 'new', 'Hallo')",
        )
        platform.drain()
        assert platform.column("select status::text from mdm.aa_job where job_kind = 'virus_scan'") == ["done"]
        assert set(platform.box.addressees) == {"ada@example.org", "bob@example.org"}
        go_back(platform, Files(guide("Go back")) if installed_by == "0.16.0" else files)
        assert platform.column(TRIGGERS) == []
