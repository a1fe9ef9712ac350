"""A signal that 0.17.0 did not deliver to a plain wait may be stale, so it counts only when it is sent again."""

import re

import pytest

from factories.jobs import call, fail, make_tenant
from factories.waits import brief, resolve, resume, send, send_to, start_parent, wait
from runnerkit import jobrunner

LAST_WITH_MISSED_SIGNALS = "dab9bfcb"
PLAIN = {"signal": "review"}
OWN = {"signal": "review", "own": True}


@pytest.mark.parametrize("release", [LAST_WITH_MISSED_SIGNALS], indirect=True)
def test_missed_signals_are_listed_and_arrive_only_when_sent_again(own_server, release, connect):
    dsn = own_server.dsn()
    release.install_schema(own_server, dsn, "psql")
    conn = connect(dsn=dsn)
    tenant_id = make_tenant(conn)
    dead = start_parent(conn, tenant_id=make_tenant(conn))
    confirmed = start_parent(conn, tenant_id=tenant_id)
    changed, unanswered, early_own, early_plain = (start_parent(conn) for _ in range(4))
    for job in (dead, confirmed, changed, unanswered):
        wait(conn, job, PLAIN)
    for job in (dead, confirmed, changed, early_own, early_plain):
        send_to(conn, job, "old yes")
    send(conn, "review", "no", tenant_id=dead["tenant_id"])
    fail(conn, resume(conn)[0], retryable=False)

    with jobrunner(dsn, "migrate") as migrate:
        assert migrate.end() == 0, migrate.log
        log = migrate.log
    assert [int(each) for each in re.findall(r"job (\d+), sent at", log)] == [confirmed["id"], changed["id"]]
    assert "old yes" not in log
    wait(conn, early_plain, PLAIN)
    conn.execute("select mdm._maintain_waits(100)")
    assert resolve(conn) == 0

    def resumed():
        job, outcomes = resume(conn)
        return job["id"], *brief(outcomes)

    call(conn, "replay_job", job_id=dead["id"])
    assert resumed() == (dead["id"], "no")
    conn.execute(re.findall(r"select mdm.put_signal.*;", log)[0])
    assert resumed() == (confirmed["id"], "old yes")
    for job in (changed, unanswered, early_plain):
        assert send_to(conn, job, "new no")
        assert resumed() == (job["id"], "new no")
    assert not send_to(conn, early_own, "second")
    wait(conn, early_own, OWN)
    assert not send_to(conn, early_own, "old yes")
    assert resumed() == (early_own["id"], "old yes")
