"""Imports that a release has begun finish after the upgrade, and its runners keep the order of submission."""

import pytest

from factories.entities import make_type
from factories.jobs import fail, job, make_due, make_tenant, rows, value
from factories.uploads import add_attribute, chunk, claimed_import, entities, upload
from releases.versions import CHECKOUT, FIRST
from runnerkit import eventually

pytestmark = pytest.mark.any_version


def test_half_done_and_staged_imports_finish_in_order(own_server, release, connect):
    dsn = own_server.dsn()
    release.install_schema(own_server, dsn, "psql")
    conn = connect(dsn=dsn)
    tenant, unit = make_tenant(conn), make_type(conn, "unit", searchable=["name"])
    add_attribute(conn, unit, "parent", reference_type_id=unit)
    given = {"a": {"name": "old"}, "b": {"parent": "c"}, "c": {"name": "old"}}
    upload(conn, tenant, unit, list(given.items()))
    half_done = claimed_import(conn)
    for _ in range(2):
        chunk(conn, half_done, 1)
    fail(conn, half_done)
    conn.execute("update mdm.aa_job set available_at = now() + interval '1 hour'")
    upload(conn, tenant, unit, [("c", {"name": "new"})])
    staged = value(conn, "select max(id) from mdm.aa_job where job_kind = 'bulk_import'")

    CHECKOUT.install_schema(own_server, dsn, "psql")
    with (CHECKOUT if release.name == FIRST else release).start(dsn, "--kinds", "bulk_import"):
        eventually(lambda: "waiting for the earlier import" in (job(conn, staged)["last_error"] or ""))
        assert set(entities(conn, tenant)) == {"a"}
        make_due(conn, half_done["id"])
        eventually(lambda: job(conn, half_done["id"])["status"] == "done")
        conn.execute("update mdm.aa_job set available_at = now() where id = %s and status = 'pending'", (staged,))
        eventually(lambda: job(conn, staged)["status"] == "done")
    assert entities(conn, tenant) == given | {"c": {"name": "new"}}
    assert job(conn, staged)["attempts"] == 1
    assert rows(conn, "select status::text, rows_imported from mdm.aa_import order by created_at") == [
        {"status": "done", "rows_imported": 3},
        {"status": "done", "rows_imported": 1},
    ]
