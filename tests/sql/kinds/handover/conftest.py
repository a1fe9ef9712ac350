import pytest

from factories.former_queue import FORMER_QUEUE
from factories.jobs import make_tenant


@pytest.fixture
def tenant(conn):
    """A tenant of a platform that has a former queue, `old_job`."""
    conn.execute(FORMER_QUEUE)
    return make_tenant(conn)
