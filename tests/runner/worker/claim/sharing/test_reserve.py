"""Kinds whose handlers may hang leave some workers to a runner's other kinds."""

from contextlib import ExitStack
from threading import Event

import pytest

from factories.jobs import claim_one, enqueue_many, finish, make_kind, statuses, value
from factories.limits import share_limit
from jobrunner.cli.discovery import load_handlers
from jobrunner.model.job import Traits, set_traits, traits_of
from runnerkit import drain, eventually, serving


@pytest.fixture
def answer():
    return Event()


@pytest.fixture
def handlers(conn, answer):
    def scan(job, ctx):
        answer.wait(90)

    set_traits(scan, Traits(may_hang=True))
    enqueue_many(conn, make_kind(conn, "scan", priority=1), 20)
    return {"scan": scan, make_kind(conn, "other"): lambda job, ctx: None}


@pytest.mark.parametrize(("runners", "workers", "hanging"), [(1, 2, 1), (1, 4, 2), (2, 4, 4), (1, 16, 12)])
def test_other_jobs_run_beside_hanging_ones(dsn, conn, handlers, answer, runners, workers, hanging):
    enqueue_many(conn, "other", 30)
    with ExitStack() as stack:
        for _ in range(runners):
            stack.enter_context(serving(dsn, handlers, concurrency=workers))
        eventually(lambda: statuses(conn) == {"done": 30, "running": hanging, "pending": 20 - hanging})
        answer.set()
        eventually(lambda: statuses(conn) == {"done": 50})
    assert value(conn, "select sum(releases) from mdm.aa_job where job_kind = 'scan'") == 0


@pytest.mark.parametrize("member", ["scan", "other"])
def test_cut_claim_keeps_only_one_worker_for_a_shared_limit(dsn, conn, handlers, answer, member):
    conn.execute("delete from mdm.aa_job")
    share_limit(conn, "provider", "competitor", member, max_running=1)
    for kind in ("competitor", member, make_kind(conn, "slow", priority=200)):
        enqueue_many(conn, kind, 5)
    competitor = claim_one(conn, "competitor")

    def started_while_kept(kind):
        conn.execute(
            "update mdm.aa_job_member_turn set worker_kept_until = now() + '4 s' where kept_worker_id is not null"
        )
        return value(conn, "select count(*) from mdm.aa_job where job_kind = %s and status <> 'pending'", kind)

    with serving(dsn, {**handlers, "slow": lambda job, ctx: answer.wait(90)}, concurrency=3):
        eventually(lambda: started_while_kept("slow") == 2)
        finish(conn, competitor)
        eventually(lambda: started_while_kept(member) > 0)
        answer.set()


def test_runner_without_other_kinds_reserves_nothing(dsn, conn, handlers, answer):
    with serving(dsn, {"scan": handlers["scan"]}, concurrency=4):
        eventually(lambda: statuses(conn)["running"] == 4)
        answer.set()


@pytest.mark.parametrize("workers", [1, 4])
def test_drain_leaves_no_job_behind(dsn, conn, handlers, answer, workers):
    enqueue_many(conn, "other", 5)
    answer.set()
    drain(dsn, handlers, concurrency=workers)
    assert statuses(conn) == {"done": 25}


def test_own_handler_of_virus_scan_leaves_workers_too(tmp_path, monkeypatch):
    (tmp_path / "own_scan.py").write_text("HANDLERS = {'virus_scan': lambda job, ctx: None}")
    monkeypatch.syspath_prepend(tmp_path)
    assert traits_of(load_handlers(["own_scan"])["virus_scan"]).may_hang
