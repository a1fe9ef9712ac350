"""Every built-in kind runs, and records its errors, on platforms whose columns have the interchangeable types."""

from datetime import datetime

import pytest

from devkit.demo.clamd import MARKER
from devkit.demo.hooks import SECRET, answer, hooks
from devkit.demo.postbox import postbox
from factories.attachments import running_clamd
from factories.jobs import value, violations
from hostplatform.columntypes import PLATFORMS, add_triggers, create_platform
from incli import run as command
from jobrunner import schema
from jobrunner.kinds import HANDLERS
from runnerkit import run

NORD = "md5('Nord')::uuid"
CITY = "md5('city')::uuid"
WORK = f"""
    insert into mdm.aa_tenant (id, name) values ({NORD}, 'Nord');
    insert into mdm.aa_email_suppression (tenant_id, address) values ({NORD}, 'blocked@example.org');
    insert into mdm.ddm_entity_type (id, type_key, is_external_source_target) values ({CITY}, 'city', true);
    insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, searchable, sortable)
    values ({CITY}, 'name', 'string', true, false), ({CITY}, 'population', 'integer', false, true);
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
    values ({NORD}, {CITY}, 'ber', '{{}}');
    insert into mdm.ddm_attachment (tenant_id, storage_key, size_bytes)
    values ({NORD}, 'good', 4), ({NORD}, 'bad', {len(MARKER)}), ({NORD}, 'lost', 4);
    select mdm.send_email({NORD}, '{{blocked@example.org, bob@example.org, gone@example.org}}', 'new', 'Hallo');
    select mdm.enqueue_job('cleanup_jobs')"""


@pytest.fixture(scope="module")
def clamd():
    with running_clamd() as address:
        yield address


@pytest.mark.parametrize("name", PLATFORMS)
def test_every_kind_runs(conn, empty_dsn, connect, clamd, tmp_path, name):
    platform = connect(dsn=empty_dsn)
    create_platform(platform, conn, PLATFORMS[name])
    schema.migrate(empty_dsn)
    add_triggers(platform, conn)
    platform.execute(WORK)
    (tmp_path / "good").write_bytes(b"good")
    (tmp_path / "bad").write_bytes(MARKER)
    (tmp_path / "cities.csv").write_text("code,name,population\nber,Berlin,1\nham,Hamburg,2\nkie,Kiel,many\n")
    arguments = ("--tenant", "Nord", "--type", "city", "--key", "code")
    code, _, log = run(empty_dsn, "import", str(tmp_path / "cities.csv"), *arguments)
    assert code == 0, log

    def column(query):
        return [each for (each,) in platform.execute(query)]

    with postbox() as (box, port), hooks() as consumer:
        box.on_rcpt = lambda address: "550 " + "unknown " * 50 if address.startswith("gone") else None
        consumer.answers["/down"] = answer(500, b"<html>" * 200)
        for path in "/ok", "/down":
            platform.execute(f"""insert into mdm.aa_webhook_endpoint (tenant_id, url, secret, event_types)
                values ({NORD}, '{consumer.url(path)}', '{SECRET}', '{{city.*}}')""")
        platform.execute(f"""insert into mdm.aa_outbox_event (tenant_id, event_type, object_type, object_id)
            values ({NORD}, 'city.new', 'entity', 'ber')""")
        environ = {
            "JOBRUNNER_SMTP_HOST": "127.0.0.1",
            "JOBRUNNER_SMTP_PORT": str(port),
            "JOBRUNNER_SMTP_FROM": "mdm@example.org",
            "JOBRUNNER_SMTP_TLS": "none",
            "JOBRUNNER_WEBHOOK_ALLOW": "127.0.0.0/8",
            "JOBRUNNER_CLAMD": str(clamd),
            "JOBRUNNER_STORAGE_DIR": str(tmp_path),
            "JOBRUNNER_DDL_DSN": empty_dsn,
            "PGTZ": "Europe/Berlin",
        }
        for statement in (
            "select",
            f"select mdm.request_reindex({NORD})",
            # A column that rounds to seconds may have made the deliveries due a moment later.
            """update mdm.aa_webhook_delivery set available_at = now() - interval '1 minute' where status = 'pending';
               select mdm.enqueue_job('outbox_dispatch')""",
        ):
            platform.execute(statement)
            code, _, log = run(empty_dsn, "--kinds", ",".join(HANDLERS), "--drain", **environ)
            assert code == 0, log

    assert set(column("select job_kind from mdm.aa_job")) == set(HANDLERS)
    assert column("select job_kind || last_error from mdm.aa_job where last_error !~ 'lost|550 unknown'") == []
    assert box.addressees == ["bob@example.org"]
    assert column("select status::text from mdm.aa_email_log order by recipient") == ["suppressed", "sent", "failed"]
    [event] = [each.body for each in consumer.received if each.path == "/ok"]
    assert datetime.fromisoformat(event["timestamp"]) == value(platform, "select created_at from mdm.aa_outbox_event")
    assert column("select response_status::int from mdm.aa_webhook_delivery order by 1") == [204, 500]
    scans = "select virus_scan_status::text from mdm.ddm_attachment where storage_key <> 'lost' order by storage_key"
    assert column(scans) == ["infected", "clean"]
    assert "lost" in value(platform, "select virus_scan_result from mdm.ddm_attachment where storage_key = 'lost'")
    assert column("select status::text from mdm.aa_import_row order by row_no") == ["imported", "imported", "rejected"]
    assert column("select entity_key from mdm.ddm_entity where search_vector @@ 'hamburg'") == ["ham"]
    assert column("select index_status::text from mdm.ddm_entity_type_attribute") == ["active", "active"]
    assert column("select gin_index_status::text from mdm.ddm_entity_type") == ["active"]
    assert violations(platform) == {}

    for view in column("select viewname from pg_views where schemaname = 'mdm' and viewname ^@ 'v_'"):
        platform.execute(f"select * from mdm.{view}")
    [job_id] = column("select id from mdm.aa_job where job_kind = 'email_send'")
    [endpoint] = column("select id from mdm.aa_webhook_endpoint where url like '%/down'")
    [import_id] = column("select id from mdm.aa_import")
    for words, expected in (
        ("jobs list", "Nord"),
        (f"jobs show {job_id}", "email_send"),
        ("imports list", "cities.csv"),
        (f"imports show {import_id}", "many"),
        ("webhooks list", "Nord"),
        (f"webhooks deliveries {endpoint}", "500"),
    ):
        code, out, err = command(empty_dsn, *words.split())
        assert code == 0, err
        assert expected in out
    assert column("select count(*) from mdm.list_emails('gone@example.org')") == [1]
