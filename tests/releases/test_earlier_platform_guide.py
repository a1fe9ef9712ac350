"""A platform that has followed the guide of 0.15.0, whose installer is no member of the platform's owner."""

import psycopg
import pytest

from devkit.demo.clamd import MARKER
from doclogins import INSTALLER
from docpages import blocks
from hostplatform.database import NORD, running_platform
from hostplatform.manual import DROP_OWN_FEED, Files, go_back, guide, remove_obstacles, statements_of
from jobrunner import schema
from releases.versions import execute, printed_by
from servers.cluster import ROOT

pytestmark = pytest.mark.release

COMMIT = "2abb2684"
REPLACE = f"update mdm.ddm_attachment set storage_key = 'bad', size_bytes = {len(MARKER)}"


def follow_earlier_guide(platform):
    installation = printed_by(COMMIT)
    page = platform.folder / "guide.md"
    page.write_text(execute("git", "-C", ROOT, "show", f"{COMMIT}:docs/built-in-jobs/platform-tables.md"), "utf-8")
    platform.conn.execute(f"create role {INSTALLER} login createrole; alter database mdm owner to {INSTALLER}")
    platform.set_passwords()
    for block in blocks(page)[:-1]:  # the last one prepares to uninstall
        if "migrate --check" in block.text:
            with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState) as raised:
                platform.execute(platform.dsn(INSTALLER), installation)
            for statement in statements_of(raised.value):
                login = INSTALLER if statement.startswith("create role") else "platform"
                platform.execute(platform.dsn(login), statement)
            platform.execute(platform.dsn(INSTALLER), installation)
        elif block.language == "sql":
            platform.follow([block])
    platform.conn.execute("create role runner login in role mdm_worker; grant mdm_producer to platform_app")
    platform.add_operators()


def test_platform_upgrades_with_the_printed_statement_and_can_go_back(tmp_path):
    with running_platform(tmp_path) as platform:
        follow_earlier_guide(platform)
        assert "tenant_setting() returns text return 'app.tenant_id'" in remove_obstacles(platform)
        schema.migrate(platform.dsn(INSTALLER))
        platform.execute(
            platform.app_dsn(),
            f"insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes) values ({NORD}, 'good', 4)",
            f"insert into mdm.platform_outbox_event (tenant_id, event_type) values ({NORD}, 'new')",
            "update mdm.ddm_entity_type_attribute set sortable = true where attribute_key = 'population'",
        )
        platform.drain()
        unfinished = platform.unfinished()
        assert [each["status"] for each in unfinished] == ["dlq", "failed"], str(unfinished)  # as they were moved
        assert platform.subjects() == ["was pending", "was running"]
        assert sorted(each.body["type"] for each in platform.consumer.received) == ["new", "was pending"]
        assert platform.column("select index_status::text from mdm.ddm_entity_type_attribute where sortable") == [
            "active"
        ]
        platform.assert_healthy()

        statuses = "select virus_scan_status::text from mdm.ddm_attachment"
        assert platform.column(statuses) == ["clean"]
        platform.execute(platform.app_dsn(), REPLACE)
        assert platform.column(statuses) == ["pending"]
        platform.drain()
        assert platform.column(statuses) == ["infected"]

        platform.execute(platform.app_dsn(), f"select mdm.send_email({NORD}, '{{bob@example.org}}', 'unsent', 'Hallo')")
        platform.conn.execute(f"grant platform to {INSTALLER}")
        files = Files(guide("Go back"))
        close_moved = "update mdm.platform_aa_job set status = 'done' where moved_to is not null;\n"
        files.texts["hand-back.sql"] = close_moved + DROP_OWN_FEED + files.texts["hand-back.sql"]
        files.leave_out("restore.sql", r"mdm\.aa_email_log")
        go_back(platform, files)
        mails = "select payload ->> 'subject', status::text from mdm.aa_job where status <> 'done' order by 1"
        expected = [("unsent", "pending"), ("was dlq", "dlq"), ("was failed", "failed")]
        assert platform.conn.execute(mails).fetchall() == expected
