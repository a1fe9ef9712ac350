"""The files that a platform has written by an earlier guide, which had it copy the SQL for its outbox and jobs."""

import psycopg
import pytest

from doclogins import INSTALLER
from docpages import blocks
from hostplatform.database import DEAD_MAIL, NORD, STOPPED_MAIL, CommandError, running_platform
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
    upload_grants,
)
from jobrunner import schema
from releases.versions import execute, printed_by
from runnerkit import run
from servers.cluster import ROOT

pytestmark = pytest.mark.release

GUIDES = {"0.16.0": "ab776c55", "0.17.0": "dab9bfcb"}
ASIDE, MIGRATE, CONNECT = SWITCH
TRIGGERS = "select tgname from pg_trigger where tgfoid::regproc::text ~ '^mdm.enqueue_' order by 1"


def old_page(folder, commit, name):
    page = folder / name
    page.write_text(execute("git", "-C", ROOT, "show", f"{commit}:docs/built-in-jobs/{name}"), "utf-8")
    return page


def steps_of(page):
    return [block for block in blocks(page) if block.lines[0].endswith(".sql") and block.language == "sql"]


@pytest.mark.parametrize("release", GUIDES)
@pytest.mark.parametrize(("installed_by", "way_back"), [("old", "old"), ("old", "new"), ("new", "old")])
def test_old_files_still_run_and_each_change_enqueues_one_job(tmp_path, release, installed_by, way_back):
    commit = GUIDES[release]
    page = old_page(tmp_path, commit, "platform-tables.md")
    files = Files([*steps_of(page), *recipes("An audit log with another name")])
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


def test_old_recipes_work_after_the_upgrade_and_the_jobs_that_were_left_can_follow(tmp_path):
    commit = GUIDES["0.17.0"]
    page = old_page(tmp_path, commit, "platform-tables.md")
    old_recipes = sections(
        old_page(tmp_path, commit, "platform-recipes.md"),
        "Statuses of another type",
        "Columns with other names",
        "An audit log with another name",
        "Deleted entities",
        "A view for the endpoints",
        "Types for each tenant",
        "Deleted types and attributes",
    )
    steps = [block for block in steps_of(page) if "blocked_recipient" not in block.text]
    files = Files([upload_grants(), *steps, *old_recipes])
    files.replace("aside.sql", "(job_id, recipient)", "(job_id, to_address)")
    with running_platform(tmp_path) as platform:
        platform.follow(sections(page, "Create the roles"))
        platform.load("misfits.sql")
        files.write(platform)
        platform.shell(PREPARE)
        platform.shell(ASIDE)
        remove_obstacles(platform)
        with psycopg.connect(platform.dsn(INSTALLER), autocommit=True) as conn:
            conn.execute(printed_by(commit).encode())
        platform.shell(CONNECT)
        schema.migrate(platform.dsn(INSTALLER))
        platform.execute(platform.dsn(INSTALLER), "select mdm.adopt_jobs('mdm.platform_aa_job')")

        platform.add_operators()
        [city] = platform.column(f"select 'city_' || {NORD}")
        (tmp_path / "cities.csv").write_text("code,name\nham,Hamburg\n")
        arguments = ("import", str(tmp_path / "cities.csv"), "--tenant", "Nord", "--type", city, "--key", "code")
        code, _, log = run(platform.app_dsn(), *arguments)
        assert code == 0, log
        again = f"select mdm.send_email({NORD}, '{{ada@example.org}}', 'again', 'Hallo', p_idempotency_key => 'done')"
        platform.execute(platform.app_dsn(), again)
        platform.drain()
        assert platform.unfinished() == [DEAD_MAIL, STOPPED_MAIL]
        assert platform.subjects() == ["was pending", "was running"]
        assert platform.column("select status::text from mdm.aa_webhook_delivery") == ["delivered"]
        names = "select attributes ->> 'name' from mdm.ddm_entity where 'ham' in (entity_key, deleted_key)"
        assert sorted(platform.column(names)) == ["Hamburg", "deleted"]

        platform.follow(recipes("Grant on all your tables"))
        may_read = "select has_table_privilege('platform_app', 'mdm.aa_webhook_delivery', 'select')"
        assert platform.column(may_read) == [False]
