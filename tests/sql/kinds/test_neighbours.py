"""The default settings of the built-in kinds keep tenants apart."""

import pytest

from docpages import sql_blocks
from factories.jobs import claim, claim_one, enqueue, make_kind, make_tenant, rows
from factories.outbox import make_endpoint, make_event, make_events, take

URGENT = ["email_send", "outbox_dispatch", "virus_scan"]


@pytest.mark.parametrize("backlog", [*URGENT, "bulk_import", "reindex"])
def test_urgent_jobs_pass_the_backlog_of_another_tenant(conn, tenant, backlog):
    flood = "select mdm.enqueue_job(%s, p_tenant_id => %s) from generate_series(1, 50)"
    conn.execute(flood, [backlog, make_tenant(conn)])
    urgent = {enqueue(conn, kind, tenant_id=tenant) for kind in URGENT}
    assert urgent <= {row["id"] for _ in range(2) for row in claim(conn, *{backlog, *URGENT}, limit=4)}


def test_webhook_passes_the_new_events_of_another_tenant(conn, tenant):
    busy = make_tenant(conn)
    make_endpoint(conn, busy)
    make_endpoint(conn, tenant)
    make_events(conn, busy, 2001)
    event_id = make_event(conn, tenant)
    assert event_id in [row["event_id"] for row in take(conn, claim_one(conn, "outbox_dispatch"))]


def test_guide_gives_an_upgraded_installation_the_settings_of_a_new_one(conn, connect):
    settings = "select * from mdm.v_job_kind order by job_kind"
    new = rows(conn, settings)
    for kind, priority in {"email_send": 50, "outbox_dispatch": 80, "virus_scan": 90, "bulk_import": 150}.items():
        make_kind(conn, kind, priority=priority, fair=False)
    old = rows(conn, settings)
    conn.execute("call mdm._seed_kinds()")
    assert rows(conn, settings) == old
    [statements] = sql_blocks("docs/reference/older-upgrades.md", "Adopt the new settings of the built-in kinds")
    connect(role="mdm_admin").execute(statements.encode())
    assert rows(conn, settings) == new
