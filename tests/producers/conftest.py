"""The login of a web application."""

import pytest

from jobrunner.api.granted import GRANT


@pytest.fixture
def web(conn, connect):
    """Give the producer's login the grant for tenants and schedules, and return a connection of that login."""
    grant = GRANT.replace("LOGIN", "test_mdm_producer")
    conn.execute(grant)
    yield connect("mdm_producer")
    conn.execute(grant.replace("grant", "revoke").replace(" to ", " from "))


@pytest.fixture
def grant(conn):
    """Grant functions to the producer's login until the end of the test."""
    granted = []

    def give(*names):
        granted.extend(names)
        for name in names:
            conn.execute(f"grant execute on function mdm.{name} to test_mdm_producer")

    yield give
    for name in granted:
        conn.execute(f"revoke execute on function mdm.{name} from test_mdm_producer")


@pytest.fixture
def service(grant, connect):
    """A connection of a producer that may find, cancel and retry jobs, and change and purge tenants."""
    grant("get_jobs", "cancel_job", "retry_job", "set_tenant_limit", "rename_tenant", "cancel_and_purge_tenant")
    return connect("mdm_producer")
