"""A round of maintenance reads one batch for each built-in kind, however long the history is."""

import pytest

from factories.jobs import call, value
from factories.outbox import make_endpoint
from planner.growth import STATISTICS, assert_flat, loading, measuring
from planner.life import TENANTS

FUNCTIONS = ("settle_emails", "settle_scans", "settle_imports", "settle_index_status", "settle_outbox")
TABLES = (
    *("aa_job", "aa_email_log", "ddm_attachment", "aa_import", "aa_import_state", "ddm_entity_type"),
    *("ddm_entity_type_attribute", "aa_outbox_event", "aa_webhook_delivery", "aa_webhook_endpoint", "aa_webhook_gone"),
)
# Nothing here is left to settle or delete. Without triggers, the load enqueues no jobs.
HISTORY = """
    set session_replication_role = replica;
    create temporary view n as
      select md5(n::text)::uuid as id, '{tenant}'::uuid as tenant_id,
        now() - interval '2 days' + n * interval '1 s' as at
      from generate_series({first}, {last}) n;
    insert into mdm.aa_job (tenant_id, job_kind, payload, priority, max_attempts, status, completed_at)
    select tenant_id, kind, jsonb_build_object('attachment_id', id, 'import_id', id), 50, 5, 'failed', at
    from n, unnest(array['email_send', 'virus_scan', 'bulk_import']) kind;
    insert into mdm.aa_email_log (job_id, recipient, status)
    select id, 'ada@example.org', 'failed' from mdm.aa_job where job_kind = 'email_send' on conflict do nothing;
    insert into mdm.ddm_attachment (id, tenant_id, storage_key, virus_scan_status)
    select id, tenant_id, id, 'failed' from n;
    insert into mdm.ddm_entity_type (id, type_key) select id, id from n;
    insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key) select id, 'name' from n;
    insert into mdm.aa_import (id, tenant_id, entity_type_id, status, completed_at)
    select id, tenant_id, id, 'failed', at from n;
    insert into mdm.aa_import_state (import_id) select id from n;
    insert into mdm.aa_webhook_endpoint (id, tenant_id, url, secret, enabled)
    select id, tenant_id, 'http://127.0.0.1/', '', false from n;
    insert into mdm.aa_webhook_gone select id from n;
    insert into mdm.aa_outbox_event (event_type, dispatched_at) select 'today', now() from n;
    with dead as (insert into mdm.aa_outbox_event (event_type, dispatched_at) select 'dead', at from n returning id)
    insert into mdm.aa_webhook_delivery (event_id, endpoint_id, status, completed_at)
    select id, '{endpoint}', 'dlq', now() from dead;
    drop view n;
    reset session_replication_role;
"""


def one_round(conn):
    works = {}
    for function in FUNCTIONS:
        with measuring(conn) as works[function]:
            call(conn, function)
    return works


def catch_up(conn):
    for function in FUNCTIONS:
        while call(conn, function)[0][function]:
            pass


@pytest.mark.parametrize("statistics", STATISTICS)
def test_cleanup_functions_cost_the_same_with_a_longer_history(make_database, statistics):
    conn = make_database()()
    names = {"tenant": TENANTS[0], "endpoint": make_endpoint(conn, TENANTS[0])}
    for _ in range(6):  # the session keeps the plans for empty tables
        catch_up(conn)
    first, idle = [], []
    for rows in ({"first": 1, "last": 1100}, {"first": 1101, "last": 4000}):
        with loading(conn, statistics, *TABLES):
            conn.execute(HISTORY.format(**names, **rows).encode())
        conn.execute("delete from mdm.aa_cleanup_position")  # as after the upgrade
        first.append(one_round(conn))
        catch_up(conn)
        # The laps start again, because the last batch of a lap is smaller.
        conn.execute("update mdm.aa_cleanup_position set resume_at = resume_at - '{lap,from,type,key}'::text[]")
        idle.append(one_round(conn))
    assert value(conn, "select count(*) from mdm.aa_outbox_event") == 8000
    for function in FUNCTIONS:
        assert_flat(small=idle[0][function], large=idle[1][function])
        if function != "settle_outbox":  # its first batch is larger than the small history
            assert_flat(small=first[0][function], large=first[1][function])
