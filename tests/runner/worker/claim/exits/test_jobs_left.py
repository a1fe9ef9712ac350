"""--drain names the jobs that it leaves in a pause, or with a silent runner."""

import pytest

from factories.jobs import call, claim_one, enqueue, make_kind, make_tenant, status, value
from jobrunner.worker.config import Mode
from runnerkit import KILL, drain, eventually, jobrunner, run, said

HANDLERS = {"mine": lambda job, ctx: None}


@pytest.fixture(autouse=True)
def kind(conn):
    make_kind(conn, "mine")


@pytest.mark.parametrize("mode", [Mode.DRAIN, Mode.DRAIN_ALL])
def test_drain_names_only_the_paused_jobs_that_it_serves(dsn, conn, tenant, lines, mode):
    job_id = enqueue(conn, "mine", tenant_id=tenant)
    enqueue(conn, "mine", tenant_id=make_tenant(conn))
    enqueue(conn, make_kind(conn, "other"), tenant_id=tenant)
    for name in ("mine", "other"):
        call(conn, "pause_kind", job_kind=name)
    drain(dsn, HANDLERS, mode=mode, tenant_ids=(tenant,))
    [line] = said(lines, "paused_jobs_left")
    assert line["job_ids"] == str(job_id)
    assert "jobrunner resume mine" in line["remedy"]


def test_long_list_says_that_it_is_cut(dsn, conn, lines):
    job_ids = [enqueue(conn, "mine") for _ in range(21)]
    call(conn, "pause_kind", job_kind="mine")
    drain(dsn, HANDLERS)
    [line] = said(lines, "paused_jobs_left")
    assert line["job_ids"] == ",".join(map(str, job_ids[:20])) + " and more"


def test_runner_whose_sessions_are_unknown_is_named_once_it_has_vanished(dsn, conn, lines):
    job_id = enqueue(conn, "mine")
    call(conn, "announce_runner", runner_id="pooled", kinds=["mine"])
    claim_one(conn, "mine", worker_id="pooled")
    drain(dsn, HANDLERS)
    assert said(lines, "held_jobs_left") == []
    conn.execute("update mdm.aa_job_runner set seen_at = seen_at - interval '2 min'")
    conn.execute("update mdm.aa_job set claimed_at = claimed_at - interval '2 min' where id = %s", [job_id])
    drain(dsn, HANDLERS)
    assert [line["held_by"] for line in said(lines, "held_jobs_left")] == ["pooled"]


@pytest.mark.slow
def test_drain_names_the_job_of_a_killed_drain_once_and_succeeds(dsn, conn, tmp_path):
    (tmp_path / "shop.py").write_text("import time\nHANDLERS = {'mine': lambda job, ctx: time.sleep(600)}")
    arguments = ("--handlers", "shop", "--kinds", "mine", "--drain")
    job_id = enqueue(conn, "mine")
    with jobrunner(dsn, *arguments, PYTHONPATH=str(tmp_path)) as killed:
        eventually(lambda: status(conn, job_id) == "running")
        eventually(lambda: value(conn, "select connected_since from mdm.aa_job_known_runner"))
        killed.signal(KILL)
    eventually(lambda: value(conn, "select mdm.find_jobs_left('{mine}') -> 'held'"))
    code, _, log = run(dsn, *arguments, "--processes", "2", PYTHONPATH=str(tmp_path))
    assert code == 0
    [line] = [line for line in log.splitlines() if "held_jobs_left" in line]
    assert f"job_ids={job_id} " in line
    assert "jobrunner recover --all" in line
