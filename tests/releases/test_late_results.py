"""Runners of the last release work beside those that store a result after `finish`."""

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import call, claim_one, enqueue, make_kind, value
from factories.waits import finish_before_result
from jobrunner import Jobs
from releases.versions import CHECKOUT

LAST_WITHOUT_LATE_RESULTS = "9c1f4418"
OF_WORKERS = """
    select string_agg(oid::regprocedure::text, ', ')
    from pg_proc
    where pronamespace = 'mdm'::regnamespace and has_function_privilege('mdm_worker', oid, 'execute')"""

NOT_DIRECT = f"{OF_WORKERS} and not has_function_privilege('direct', oid, 'execute')"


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


@pytest.mark.parametrize("release", [LAST_WITHOUT_LATE_RESULTS], indirect=True)
def test_login_with_direct_grants_needs_no_new_ones(release, server_of, connect):
    dsn = server_of(release).dsn()
    conn = connect(dsn=dsn)
    conn.execute("create role direct login")
    conn.execute("grant usage on schema mdm to direct")
    conn.execute("grant select on mdm.v_job, mdm.v_job_counts, mdm.v_job_cool_down to direct")
    conn.execute(f"grant execute on routine {value(conn, OF_WORKERS)} to direct")
    CHECKOUT.run(dsn, "migrate")
    assert value(conn, NOT_DIRECT) is None
    make_kind(conn, "child")
    job_id = enqueue(conn, "child")
    direct = make_conninfo(dsn, user="direct")

    CHECKOUT.run(direct, "--handlers", "releases.late_results", "--kinds", "child", "--drain")
    assert Jobs().status(conn, job_id).result == 7
    assert value(connect(dsn=direct), "select mdm.is_result_pending(%s)", job_id) is False
