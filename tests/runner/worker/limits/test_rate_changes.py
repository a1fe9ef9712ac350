"""A runner that is up follows set_tenant_limit, without its periodic refresh and without notifications."""

import pytest

from factories.jobs import Connection, call, enqueue, job, make_tenant, status, value
from jobrunner.worker.background import heartbeat
from jobrunner.worker.limits import rate_reader
from runnerkit import eventually, serving

pytestmark = pytest.mark.usefixtures("kind")

KIND = "wanted"
HANDLERS = {KIND: lambda job, ctx: None}
COUNT = "select count(*) from mdm.aa_job where "


@pytest.fixture(autouse=True)
def no_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(heartbeat, "REFRESH_SECONDS", 3600)


def test_new_rate_holds_for_the_first_claim(conn: Connection, dsn: str) -> None:
    tenant, first = make_tenant(conn), enqueue(conn, KIND)
    with serving(dsn, HANDLERS, listen=None):
        eventually(lambda: status(conn, first) == "done")
        with conn.transaction():
            call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"rps": 1e-6, "burst": 1})
            jobs = [enqueue(conn, KIND, tenant_id=tenant) for _ in range(20)]
        eventually(lambda: value(conn, COUNT + "status = 'done' or releases > 0") == 21)
    assert [status(conn, each) for each in jobs].count("done") == 1


def test_removed_rate_does_not_postpone_its_jobs_again(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rate_reader, "CHECK_SECONDS", 3600)
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 1e-6, "burst": 1}}})
    jobs = [enqueue(conn, KIND, tenant_id=tenant) for _ in range(20)]
    with serving(dsn, HANDLERS):
        eventually(lambda: value(conn, COUNT + "status = 'pending' and available_at > now()") == 19)
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"rps": None})
        eventually(lambda: value(conn, COUNT + "status = 'done'") == 20)
    assert max(job(conn, each)["releases"] for each in jobs) == 1
