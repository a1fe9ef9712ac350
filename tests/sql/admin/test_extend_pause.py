"""extend_pause: pauses a kind, but never shortens a pause."""

from concurrent.futures import ThreadPoolExecutor

from factories.jobs import actions, call, value
from runnerkit import eventually


def extend(conn, year):
    call(conn, "extend_pause", job_kind="reindex", until=f"{year}-06-01Z", reason=str(year))


def reason(conn):
    return value(conn, "select paused_reason from mdm.v_job_kind where job_kind = 'reindex'")


def test_only_a_later_end_is_stored_and_audited(conn, connect):
    admin = connect(role="mdm_admin")
    for year in (2200, 2300, 2300, 2100):
        extend(admin, year)
    assert reason(conn) == "2300"
    assert actions(conn, "reindex") == ["job_kind_changed"] * 2


def test_pause_that_commits_meanwhile_is_not_shortened(conn, connect):
    operator = connect(role="mdm_admin")
    check = connect(role="mdm_admin")
    pid = check.info.backend_pid
    with ThreadPoolExecutor() as pool, operator.transaction():
        call(operator, "pause_kind", job_kind="reindex", reason="operator")
        extended = pool.submit(extend, check, 2200)
        eventually(lambda: value(conn, "select pg_blocking_pids(%s)", pid))
    extended.result()
    assert reason(conn) == "operator"
