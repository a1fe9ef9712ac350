"""`Jobs`: names, defaults, queues, the default connection, and what follows the enqueue."""

import asyncio
import inspect
from datetime import UTC, date, datetime, timedelta
from itertools import repeat

import pytest
from sqlalchemy.orm import sessionmaker

from factories.jobs import statuses
from jobrunner import Jobs
from jobrunner.api import app
from jobrunner.cli.discovery import load_handlers
from jobrunner.deploy.registration import register
from jobrunner.errors import UsageError
from jobrunner.model.selection import choose
from jobrunner.testing import call, enqueued, run_due
from orms import engine_of
from runnerkit import drain


def echo(word="tea"):
    return word


def test_defaults_prefix_and_dotted_names():
    jobs = Jobs(prefix="Shop.", dotted_names=True, max_attempts=1, priority=5, queue="mail")
    kind = jobs.handler(priority=7)(echo)
    jobs.handler("named")(echo)
    assert list(jobs) == [f"Shop.{__name__}.echo", "Shop.named"]
    assert (kind.kind_settings, kind.kind_queue) == ({"max_attempts": 1, "priority": 7}, "mail")
    with pytest.raises(TypeError, match="retries is unknown"):
        Jobs(retries=3)
    with pytest.raises(ValueError, match="without spaces or commas"):
        Jobs(queue="a,b")


def test_schedule_takes_a_name_an_interval_and_overlap(conn, dsn):
    jobs = Jobs()
    long_name = "Shop." + "x" * 195
    jobs.every(timedelta(seconds=30), name=long_name, overlap=False)(echo)
    jobs.every("@daily")("shop.nightly")(echo)
    register(dsn, jobs)
    stored = conn.execute("select name, cron, overlap from mdm.v_job_schedule where name ilike 'shop%'")
    assert set(stored) == {(long_name, "30s", False), ("shop.nightly", "@daily", True)}


def test_signature_set_by_a_decorator_describes_the_payload_only():
    def wrapper(**arguments):
        return echo(**arguments)

    wrapper.__signature__ = inspect.signature(echo)  # noqa: TID251
    kind = Jobs().handler(wrapper)
    assert list(inspect.signature(kind.handler()).parameters) == ["job", "ctx"]  # noqa: TID251
    assert call(kind, {"word": "milk"}) == "milk"


def test_kinds_are_selected_by_pattern_and_queue():
    jobs = Jobs()
    for name, queue in {"mail.send": "default", "mail.digest": "slow", "report": "slow"}.items():
        jobs.handler(name, queue=queue)(echo)
    assert list(choose(jobs, ["mail.*"])) == ["mail.send", "mail.digest"]
    assert list(choose(jobs, ["report"], ["default"])) == ["report", "mail.send"]
    assert list(choose(jobs, [], ["slow"], ["mail.*"])) == ["report"]
    with pytest.raises(UsageError, match="no handler for kind sms"):
        choose(jobs, ["sms.*"])
    with pytest.raises(UsageError, match="no handler in queue fast: the queues are default, slow"):
        choose(jobs, [], ["fast"])
    with pytest.raises(UsageError, match="excludes every selected kind"):
        choose(jobs, [], [], ["*"])


def test_package_stands_for_its_jobs_module(tmp_path, monkeypatch):
    (tmp_path / "teashop").mkdir()
    (tmp_path / "teashop" / "jobs.py").write_text("HANDLERS = {'brew': lambda job, ctx: None}")
    monkeypatch.syspath_prepend(tmp_path)
    assert "brew" in load_handlers(["teashop"])


def test_default_connection_is_used_unless_one_is_passed(conn, dsn, connect):
    default = connect(autocommit=False)
    jobs = Jobs(connection=lambda: default)
    kind = jobs.handler(echo)
    register(dsn, jobs)
    first = kind.enqueue("a")
    asyncio.run(kind.aenqueue(word="b"))
    jobs.enqueue_many([kind.new("c")])
    kind.enqueue(conn, "d")
    assert [each["word"] for each in enqueued(default, kind)] == ["a", "b", "c", "d"]
    assert (jobs.cancel(first), jobs.status(first).status) == (True, "failed")
    default.rollback()
    assert enqueued(conn, kind) == [{"word": "d"}]
    with pytest.raises(TypeError, match="Engine holds no transaction"):
        kind.enqueue(engine_of(dsn))
    with pytest.raises(TypeError, match="returns the current session"):
        Jobs(connection=sessionmaker())


def test_delay_counts_from_each_enqueue():
    delayed = Jobs().handler(echo).options(at="1h")
    now = datetime.now(UTC)
    assert delayed.new()["available_at"] >= now + timedelta(hours=1)


def test_producer_sees_status_progress_and_result(dsn, connect):
    jobs = Jobs()

    @jobs.handler
    def count(ctx):
        ctx.progress(2, 2)
        return {"day": date(2030, 1, 31)}

    register(dsn, jobs)
    producer = connect("mdm_producer")
    job_id = count.enqueue(producer)
    pending = jobs.status(producer, job_id)
    assert (pending.status, pending.finished, pending.errors) == ("pending", False, [])
    drain(dsn, jobs)
    done = jobs.status(producer, job_id)
    assert (done.finished, done.result, done.progress["done"]) == (True, {"day": "2030-01-31"}, 2)
    assert done.completed_at - done.created_at > timedelta(0)
    assert jobs.status(producer, 0) is None
    for wrong in ("seven", 2**63):
        with pytest.raises(ValueError, match="job_id must be"):
            jobs.status(producer, wrong)


def test_callback_gets_the_counts_only_if_it_asks(conn, dsn):
    jobs = Jobs()
    part = jobs.handler(echo)
    report = jobs.handler("report")(lambda to, batch: [to, batch["done"], batch["failed"]])
    register(dsn, jobs)
    asking = jobs.enqueue_batch(conn, [part.new(), part.new()], then=report.new("sales"))
    silent = jobs.enqueue_batch(conn, [part.new()], then=part.new("after"))
    assert jobs.status(conn, asking).status == "pending"
    run_due(conn, jobs)
    assert (jobs.status(conn, asking).result, jobs.status(conn, silent).result) == (["sales", 2, 0], "after")

    with pytest.raises(TypeError, match="batch is missing"):
        report.enqueue(conn, "sales")
    with pytest.raises(TypeError, match="batch is missing"):
        jobs.enqueue_many(conn, [report.new("sales")])
    with pytest.raises(TypeError, match="would be replaced"):
        jobs.enqueue_batch(conn, [part.new()], then=report.new("sales", 7))
    with pytest.raises(ValueError, match="has no jobs"):
        jobs.enqueue_batch(conn, [], then=part.new())
    assert statuses(conn) == {"done": 5}


@pytest.mark.parametrize("limit", ["MAX_JOBS_PER_CALL", "MAX_BYTES_PER_CALL"])
def test_endless_input_is_refused_at_the_limit(conn, monkeypatch, limit):
    monkeypatch.setattr(app, limit, 100)
    jobs = Jobs()
    with pytest.raises(ValueError, match="split them into several calls"):
        jobs.enqueue_many(conn, repeat(jobs.handler(echo).new()))
