"""An upgrade drops the public functions that it no longer has, but never an application's view with them."""

import psycopg
import pytest

from copies import copy_database
from factories.jobs import value
from jobrunner import schema
from jobrunner.errors import SchemaError

LAST_TO_HAVE_THEM = "ab776c55"  # 0.16.0
LEFT = "select count(*) from pg_proc where proname ~ '^((claim|record)_deliveries|compact_outbox|get_value_parts)'"


@pytest.mark.parametrize("release", [LAST_TO_HAVE_THEM], indirect=True)
@pytest.mark.parametrize("is_restored", [False, True])
def test_webhook_duplicates_go_once_no_view_needs_them(server_of, release, connect, is_restored):
    server = server_of(release)
    dsn = server.dsn()
    if is_restored:  # everything then belongs to the superuser, and everybody may call it
        with psycopg.connect(dsn, autocommit=True) as admin:
            admin.execute("create database restored template template0")
        dsn = server.dsn("restored")
        copy_database(server, server.dsn(), dsn, "-O -x --no-comments")
    conn = connect(dsn=dsn)
    conn.execute("create view public.posts as select url from mdm.claim_deliveries(1, 1)")
    with pytest.raises(SchemaError, match=r"view posts calls mdm.claim_deliveries.*mdm.claim_webhooks instead"):
        schema.migrate(dsn)
    assert (value(conn, "select mdm.job_schema_revision()"), value(conn, LEFT)) == (18, 4)

    conn.execute("create or replace view public.posts as select url from mdm.claim_webhooks(1, 1)")
    conn.execute("create view public.parts as select part from mdm.get_value_parts('a')")
    with pytest.raises(SchemaError, match=r"view parts calls mdm.get_value_parts.*mdm.find_values instead"):
        schema.check(dsn)
    conn.execute("drop view public.parts")
    schema.migrate(dsn)
    assert value(conn, LEFT) == 0
    assert schema.check(dsn).current
