"""Runners of the last release work beside those that store a result after `finish`."""

import pytest

from factories.jobs import call, claim_one, enqueue, make_kind, value
from factories.waits import finish_before_result
from jobrunner import Jobs
from releases.versions import CHECKOUT

LAST_WITHOUT_LATE_RESULTS = "9c1f4418"


@pytest.mark.slow
@pytest.mark.parametrize("release", [LAST_WITHOUT_LATE_RESULTS], indirect=True)
def test_parents_go_on_in_a_mixed_fleet(release, conn, dsn):
    def drain(version, kind):
        version.run(dsn, "--handlers", "releases.late_results", "--kinds", kind, "--drain")

    for kind in ("parent", "child"):
        make_kind(conn, kind)
    parent_ids = [enqueue(conn, "parent") for _ in range(2)]
    drain(release, "parent")
    finish_before_result(conn, claim_one(conn, "child", worker_id="victim"))
    call(conn, "recover_runner", worker_id="victim")
    drain(CHECKOUT, "child")
    parent_ids.append(enqueue(conn, "parent"))
    drain(release, "parent,child")

    assert [Jobs().status(conn, each).result for each in parent_ids] == [[None], [7], [None]]
    child = Jobs().status(conn, value(conn, "select max(id) from mdm.aa_job"))
    assert "returned after the job had finished" in child.error_after_finish
