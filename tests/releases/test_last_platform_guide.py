"""The files that a platform has written by an earlier guide, which had it copy the SQL for its outbox and jobs."""

import psycopg
import pytest

from doclogins import INSTALLER
from docpages import blocks
from hostplatform.database import NORD, CommandError, running_platform
from hostplatform.manual import (
    DROP_OWN_FEED,
    PREPARE,
    SWITCH,
    Files,
    go_back,
    guide,
    recipes,
    remove_obstacles,
    sections,
)
from jobrunner import schema
from releases.versions import execute, printed_by
from servers.cluster import ROOT

GUIDES = {"0.16.0": "ab776c55", "0.17.0": "dab9bfcb"}
ASIDE, MIGRATE, CONNECT = SWITCH
TRIGGERS = "select tgname from pg_trigger where tgfoid::regproc::text ~ '^mdm.enqueue_' order by 1"


@pytest.mark.parametrize("release", GUIDES)
@pytest.mark.parametrize(("installed_by", "way_back"), [("old", "old"), ("old", "new"), ("new", "old")])
def test_old_files_still_run_and_each_change_enqueues_one_job(tmp_path, release, installed_by, way_back):
    commit = GUIDES[release]
    page = tmp_path / "guide.md"
    page.write_text(execute("git", "-C", ROOT, "show", f"{commit}:docs/built-in-jobs/platform-tables.md"), "utf-8")
    old = [block for block in blocks(page) if block.lines[0].endswith(".sql") and block.language == "sql"]
    files = Files([*old, *recipes("An audit log with another name")])
    with running_platform(tmp_path) as platform:
        platform.follow(sections(page, "Create the roles"))
        files.write(platform)
        platform.shell(PREPARE)
        platform.shell(ASIDE)
        remove_obstacles(platform)
        if installed_by == "old":
            with psycopg.connect(platform.dsn(INSTALLER), autocommit=True) as conn:
                conn.execute(printed_by(commit).encode())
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
        event = f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'open')"
        platform.execute(platform.app_dsn(), event)
        if way_back == "new":
            files = Files(guide("Go back"))
            with pytest.raises(CommandError, match="your own function"):
                go_back(platform, files)
            files.texts["hand-back.sql"] = DROP_OWN_FEED + files.texts["hand-back.sql"]
        go_back(platform, files)
        assert platform.column("select event_type from mdm.aa_outbox_event where status = 'pending'") == ["open"]
        assert platform.column(TRIGGERS) == []
