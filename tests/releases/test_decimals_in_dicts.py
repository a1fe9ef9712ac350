"""A workflow that 0.19.0 has let pass a Decimal in a dict can end, and its runners understand the new signals."""

from decimal import Decimal

import pytest

from factories.jobs import call, enqueue, make_kind
from jobrunner import Jobs
from releases.receipt_workflows import book, jobs
from releases.versions import CHECKOUT
from runnerkit import jobrunner

LAST_THAT_ONLY_WARNED = "a83764ad"
HANDLERS = ("--handlers", "releases.receipt_workflows", "--drain", "--kinds")


@pytest.mark.parametrize("release", [LAST_THAT_ONLY_WARNED], indirect=True)
def test_workflow_that_was_waiting_at_the_upgrade_still_passes_its_dict(server_of, release, connect):
    server = server_of(release)
    dsn = server.dsn()
    conn = connect(dsn=dsn)
    for kind in jobs:
        make_kind(conn, kind, max_attempts=1)
    waiting = [enqueue(conn, "order", {"is_early": each}) for each in (True, False)]
    booking = enqueue(conn, "book")
    with release.start(dsn, *HANDLERS, "order,receipt,book") as old:
        assert old.end() == 0
        assert "PayloadWarning: receipt(context: dict): context[] would arrive as str instead of Decimal" in old.log

    CHECKOUT.install_schema(server, dsn, "migrate")
    new = [enqueue(conn, "order", {"is_early": each}) for each in (True, False)]
    # A history of this size does not come with the claim.
    jobs.signal(conn, "paid", {"amount": Decimal("9.90"), "terms": "x" * 40_000})
    CHECKOUT.run(dsn, *HANDLERS, "order,receipt")
    assert [jobs.status(conn, each).result for each in waiting] == [["9.90", "9.90"]] * 2
    for job_id in new:
        assert "a Decimal in context would arrive as text" in jobs.status(conn, job_id).last_error
        call(conn, "replay_job", job_id=job_id)
    with jobrunner(dsn, *HANDLERS, "order,receipt", REPAIRED="1") as repaired:
        assert repaired.end() == 0
    assert [jobs.status(conn, each).result for each in new] == [["9.90", "9.90"]] * 2

    release.run(dsn, *HANDLERS, "book")
    assert jobs.status(conn, booking).result == "19.80"


@pytest.mark.parametrize("release", [LAST_THAT_ONLY_WARNED], indirect=True)
def test_login_that_was_granted_only_get_signal_still_makes_direct_calls(server_of, release, connect):
    server = server_of(release)
    dsn = server.dsn()
    conn = connect(dsn=dsn)
    conn.execute("create role reader; grant usage on schema mdm to reader")
    conn.execute("grant execute on function mdm.get_signal to reader")
    CHECKOUT.install_schema(server, dsn, "migrate")
    jobs.signal(conn, "paid", {"amount": Decimal("9.90")})
    conn.execute("set role reader")
    assert Jobs(connection=lambda: conn).handler(book.__wrapped__).run() == Decimal("19.80")
