"""A released runner takes an empty claim for the end of its work, and must still leave no event behind."""

from contextlib import closing

import pytest

from devkit.demo.hooks import hooks
from factories.outbox import make_endpoint, make_event, make_events, undispatched
from releases.versions import RELEASED
from runnerkit import Command, eventually


# The handler has had three forms, and the last is that of all later releases.
@pytest.mark.parametrize("commit", [*(pytest.param(c, marks=pytest.mark.release) for c in RELEASED[1:4]), RELEASED[-1]])
def test_released_runner_gets_through_events_that_nobody_subscribes_to(dsn, conn, tenant, released, commit):
    with hooks() as consumer:
        make_endpoint(conn, tenant, consumer.url(), "wanted")
        make_events(conn, tenant, 13_000)
        event_id = make_event(conn, tenant, "wanted")
        conn.execute("delete from mdm.aa_job where id > (select min(id) from mdm.aa_job)")
        # Maintenance would enqueue a job for overdue events.
        conn.execute("update mdm.aa_job_kind set cleanup_function = null where job_kind = 'outbox_dispatch'")
        program = released(commit).bin / "jobrunner"
        with closing(
            Command(dsn, "--kinds", "outbox_dispatch", program=program, JOBRUNNER_WEBHOOK_ALLOW="127.0.0.0/8")
        ):
            eventually(lambda: undispatched(conn) == 0)
        assert [one.event_id for one in consumer.received] == [event_id]
