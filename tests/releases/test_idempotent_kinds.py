"""An upgrade marks the long built-in kinds as idempotent, once, and respects an operator's choices."""

import pytest

from factories.jobs import make_kind, value
from releases.versions import CHECKOUT

pytestmark = pytest.mark.release

LAST_WITHOUT = "892d28ca"
IDEMPOTENT = "select array(select job_kind from mdm.aa_job_kind where idempotent order by 1)"


def test_upgrade_sets_idempotent_once_unless_the_stale_ttl_was_changed(server_of, released, connect):
    server = server_of(released(LAST_WITHOUT), "migrate")
    conn = connect(dsn=server.dsn())
    make_kind(conn, "bulk_import", stale_ttl="3 hours")
    make_kind(conn, "index_sync", stale_ttl="2h", max_attempts=7)  # the same as before
    make_kind(conn, "export", stale_ttl="30 minutes")
    CHECKOUT.install_schema(server, server.dsn(), "migrate")
    assert value(conn, IDEMPOTENT) == ["gin_backfill", "index_sync", "reindex"]
    make_kind(conn, "reindex", idempotent=False)
    CHECKOUT.install_schema(server, server.dsn(), "psql")  # which loads every file again
    assert value(conn, IDEMPOTENT) == ["gin_backfill", "index_sync"]
