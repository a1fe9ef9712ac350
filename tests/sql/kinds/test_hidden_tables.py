"""A policy that appears in the middle of the work stops that work alone, and it continues when the policy is gone."""

from contextlib import contextmanager

from factories import entities, uploads
from factories.attachments import attach, attachment
from factories.jobs import age, call, claim_one, enqueue, fail, finish, refused, status, stored
from installed import notices_of


@contextmanager
def hidden(conn, table):
    """Hide a table of the shared database with a restrictive policy, although it has ours."""
    conn.execute(f"""
        alter table mdm.{table} enable row level security;
        create policy mdm_jobs on mdm.{table} to mdm_owner using (true);
        create policy narrow on mdm.{table} as restrictive using (false)""")
    try:
        yield
    finally:
        conn.execute(f"""
            alter table mdm.{table} disable row level security;
            drop policy mdm_jobs on mdm.{table};
            drop policy narrow on mdm.{table}""")


def test_import_neither_ends_nor_rejects_rows_while_its_entities_are_hidden(conn, tenant):
    import_id = uploads.upload_many(conn, tenant, entities.make_type(conn, other=["name"]), 4)
    claimed = uploads.claimed_import(conn)
    while uploads.chunk(conn, claimed, 2) == (0, 0, False):  # the first steps only prepare
        pass
    for table in "ddm_entity", "aa_import_row", "ddm_entity_type", "ddm_entity_type_attribute", "aa_import":
        with hidden(conn, table), refused("MJ007", match=f"hides rows of mdm.{table} "):
            uploads.chunk(conn, claimed, 2)
    uploads.run_chunks(conn, claimed)
    assert uploads.outcomes(conn, import_id) == [("imported", None)] * 4


def test_reindex_does_not_take_hidden_entities_for_its_end(conn, tenant):
    entities.add_entities(conn, tenant, entities.make_type(conn, searchable=["name"]), [{"name": "a"}] * 3)
    entities.make_stale(conn)
    call(conn, "request_reindex", tenant_id=tenant)
    claimed = claim_one(conn, "reindex")
    entities.chunk(conn, claimed, 1)
    with hidden(conn, "ddm_entity"), refused("MJ007", match="hides rows of mdm.ddm_entity "):
        entities.chunk(conn, claimed, 1)
    while not entities.chunk(conn, claimed)["is_last"]:
        pass
    assert entities.stale(conn) == 0


def test_maintenance_keeps_a_dead_job_that_it_cannot_settle_and_does_its_other_tasks(conn, tenant):
    conn.execute("""select mdm.set_job_kind('virus_scan', '{"retention_dlq": "1 hour"}')""")
    attachment_id = attach(conn, tenant, "file", 1)
    dead = claim_one(conn, "virus_scan")
    fail(conn, dead, retryable=False)
    enqueue(conn, "cleanup_jobs")
    done = claim_one(conn, "cleanup_jobs")
    finish(conn, done)
    conn.execute("update mdm.aa_job set completed_at = now() - interval '100 hours'")
    enqueue(conn, "email_send", tenant_id=tenant)
    stale = claim_one(conn, "email_send")
    age(conn, stale["id"])
    warnings = notices_of(conn)
    with hidden(conn, "ddm_attachment"):
        conn.execute("call mdm.cleanup_jobs()")
    assert warnings
    assert all("hides rows of mdm.ddm_attachment" in each for each in warnings)
    assert stored(conn, done["id"]) is None
    assert status(conn, stale["id"]) == "pending"
    assert status(conn, dead["id"]) == "dlq"
    conn.execute("call mdm.cleanup_jobs()")
    assert attachment(conn, attachment_id)["virus_scan_status"] == "failed"
    assert stored(conn, dead["id"]) is None


def test_disabled_outbox_is_not_woken_and_needs_no_policy(conn):
    with hidden(conn, "aa_outbox_event"):
        with refused("MJ007", match="hides rows of mdm.aa_outbox_event "):
            conn.execute("select mdm.wake_outbox()")
        conn.execute("""select mdm.set_job_kind('outbox_dispatch', '{"enabled": false}')""")
        assert conn.execute("select mdm.wake_outbox()").fetchone() == (0,)


def test_vector_has_the_attributes_that_a_policy_hides_from_the_writer(conn, tenant):
    type_id = entities.make_type(conn, searchable=["name"])
    with conn.transaction(force_rollback=True):
        conn.execute("""
            alter table mdm.ddm_entity_type_attribute enable row level security, force row level security;
            create policy mdm_jobs on mdm.ddm_entity_type_attribute to mdm_owner using (true);
            set local role mdm_platform""")
        [entity_id] = entities.add_entities(conn, tenant, type_id, [{"name": "Berlin"}])
        assert entities.words(conn, entity_id) == {"berlin"}
