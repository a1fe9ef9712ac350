"""mdm.create_tenant adds a tenant once. tests/producers covers it with an application's login."""

from uuid import uuid4

from factories.jobs import rows, value


def test_create_tenant_adds_a_row_once(conn):
    tenant = uuid4()
    assert value(conn, "select mdm.create_tenant(%s, null)", tenant) is True
    assert value(conn, "select mdm.create_tenant(%s, 'Acme')", tenant) is False
    assert rows(conn, "select id, name from mdm.aa_tenant") == [{"id": tenant, "name": ""}]
