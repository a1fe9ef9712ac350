"""The login of a web application."""

import pytest

from jobrunner.client.granted import GRANT


@pytest.fixture
def web(conn, connect):
    """Give the producer's login the grant for tenants and schedules, and return a connection of that login."""
    grant = GRANT.replace("LOGIN", "test_mdm_producer")
    conn.execute(grant)
    yield connect("mdm_producer")
    conn.execute(grant.replace("grant", "revoke").replace(" to ", " from "))
