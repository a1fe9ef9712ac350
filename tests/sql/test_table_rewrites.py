"""Our views do not keep a platform from adding columns to its tables."""

import pytest

from factories.jobs import value

TABLES = """select array_agg(c.oid::regclass::text) from pg_class c
            where c.relnamespace = 'mdm'::regnamespace and c.relkind = 'r'
              and c.relowner in ('mdm_platform'::regrole, 'mdm_entity_owner'::regrole)"""


@pytest.mark.quick
def test_platform_can_add_a_column_that_rewrites_its_table(conn):
    tables = value(conn, TABLES)
    assert {"mdm.aa_audit_log", "mdm.aa_outbox_event"} <= set(tables)
    with conn.transaction(force_rollback=True):
        for table in [*tables, "mdm.aa_job"]:
            conn.execute(f"alter table {table} add public_id uuid default gen_random_uuid()".encode())
