"""`@jobs.around` and `retry_on`, in a real runner."""

import asyncio
import json
from contextvars import ContextVar

import pytest

from docpages import blocks
from factories.jobs import enqueue, make_kind
from jobrunner import Jobs, RetryLater, Snooze
from jobrunner.client.default import awaited
from jobrunner.deploy.registration import register
from jobrunner.errors import UsageError
from jobrunner.testing import call
from libraries import install_into
from runnerkit import drain, run
from servers.cluster import ROOT

current = ContextVar("current")


def plain(fail):
    if fail:
        raise KeyError("colour")
    return current.get()


async def awaiting(fail):
    await asyncio.sleep(0)
    return plain(fail)


def returning_a_coroutine(fail):
    return awaiting(fail)


@pytest.mark.parametrize("function", [plain, awaiting, returning_a_coroutine])
def test_hook_sees_the_result_and_cannot_replace_it(function):
    jobs = Jobs()
    work = jobs.handler(function)
    seen = []

    @jobs.around
    def watch(job, ctx):
        current.set(42)
        seen.append((yield))
        return "other"

    async def watch_async(job, ctx):
        seen.append((yield))

    if function is awaiting:
        jobs.around(watch_async)
    result = call(work, {"fail": False})
    assert (result if function is plain else asyncio.run(awaited(result))) == 42
    assert seen == [42] * (2 if function is awaiting else 1)


@pytest.mark.parametrize("function", [plain, awaiting, returning_a_coroutine])
def test_hook_shares_the_handlers_context_and_sees_its_error(conn, dsn, function):
    jobs = Jobs()
    work = jobs.handler(function)
    caught = []

    @jobs.around
    def track(job, ctx):
        token = current.set(job.id)
        try:
            yield
        except KeyError:
            caught.append(job.id)
            raise
        finally:
            current.reset(token)

    register(dsn, jobs)
    good, bad = jobs.enqueue_many(conn, [work.new(False), work.new(True)])
    drain(dsn, jobs)
    assert jobs.status(conn, good).result == good
    assert (jobs.status(conn, bad).last_error, caught) == ("KeyError: 'colour'", [bad])


def test_first_hook_is_outermost_and_async_hooks_need_async_handlers():
    jobs = Jobs()
    seen = []

    @jobs.around
    async def outer(job, ctx):
        seen.append("outer")
        yield
        await asyncio.sleep(0)
        seen.append("outer done")

    @jobs.around
    def inner(job, ctx):
        current.set(7)
        yield
        seen.append("inner done")

    assert asyncio.run(call(jobs.handler(awaiting), {"fail": False})) == 7
    assert seen == ["outer", "inner done", "outer done"]
    jobs.handler(plain)
    with pytest.raises(UsageError, match="async hook outer cannot wrap the plain handler of plain"):
        dict(jobs)


def test_mistakes_are_reported_at_the_import():
    for function in (lambda job, ctx: None, lambda: (yield)):
        with pytest.raises(TypeError, match="that yields once"):
            Jobs().around(function)
    with pytest.raises(TypeError, match="retry_on must be an exception class"):
        Jobs().handler(retry_on="OSError")(plain)


def test_retry_on_sends_other_errors_to_the_dead_letter_queue(conn, dsn):
    jobs = Jobs(retry_on=(OSError,))
    errors = [ConnectionError("away"), RetryLater(600, "busy"), Snooze(600, "early"), KeyError("colour")]

    @jobs.handler
    def fail(number: int):
        raise errors[number]

    register(dsn, jobs)
    ids = jobs.enqueue_many(conn, map(fail.new, range(4)))
    drain(dsn, jobs)
    found = [jobs.status(conn, job_id) for job_id in ids]
    assert [(each.status, each.attempts) for each in found] == [
        ("pending", 1),
        ("pending", 1),
        ("pending", 0),
        ("dlq", 1),
    ]
    assert found[3].last_error == "PermanentError: KeyError: 'colour'"


def test_retry_on_retries_a_lost_connection_but_no_other_database_error(conn, dsn):
    jobs = Jobs(retry_on=(KeyError,))

    @jobs.handler
    def execute(ctx, statement: str, wrapped: bool):
        try:
            ctx.connection().execute(statement)
        except Exception as error:
            if wrapped:
                raise RuntimeError("as in an ORM") from error
            raise

    register(dsn, jobs)
    statements = ("select pg_terminate_backend(pg_backend_pid())", "select 1 / 0")
    ids = jobs.enqueue_many(conn, [execute.new(each, wrapped) for each in statements for wrapped in (False, True)])
    drain(dsn, jobs)
    assert [jobs.status(conn, job_id).status for job_id in ids] == ["pending", "pending", "dlq", "dlq"]


SENTRY_APP = """
import functools, json, logging, logging.config, pathlib
import sentry_sdk
from jobrunner import Jobs, RateLimited

HERE = pathlib.Path(__file__).parent
jobs = Jobs()
logging.config.dictConfig({  # this disables existing loggers
    "version": 1,
    "handlers": {"file": {"class": "logging.FileHandler", "filename": HERE / "app.log"},
                 "stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["file", "stderr"]},
})

class ToFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        with open(HERE / "sent", "a") as file:
            for item in envelope.items:
                print(json.dumps([item.type, item.payload.json]), file=file)

sentry_sdk.init = functools.partial(sentry_sdk.init, transport=ToFile(), auto_enabling_integrations=False)

@jobs.handler
def paint(job, ctx, ending: str):
    ctx.logger.warning(f"mixing {job.id}", extra={"order": 7, "name": "tea", "job_id": "mine"})
    if ending != "done":
        raise KeyError("colour") if ending == "error" else RateLimited(60)

"""


@pytest.fixture(params=["installed", pytest.param("sentry-sdk<3", marks=pytest.mark.release)])
def app_folder(request, tmp_path):
    if request.param != "installed":
        install_into(tmp_path, request.param)
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize("recipe", ["hook", "logging"])
def test_sentry_recipe_reports_what_it_says_and_the_applications_log_stays(conn, dsn, app_folder, recipe):
    page = blocks(ROOT / "docs" / "write-jobs" / "handlers.md")
    hook, logging = (each.text for each in page if "sentry_sdk.init" in each.text)
    (app_folder / "painter.py").write_text(SENTRY_APP + (hook if recipe == "hook" else logging))
    make_kind(conn, "paint", base_delay="1 hour")
    _, retried, died, _ = (
        enqueue(conn, "paint", payload={"ending": ending}, max_attempts=attempts)
        for ending, attempts in (("done", 1), ("error", 2), ("error", 1), ("limited", 1))
    )
    options = ("--handlers", "painter", "--kinds", "paint", "--drain", "--concurrency", "1", "--log-format", "json")
    code, _, log = run(dsn, *options, "--log-level", "info", PYTHONPATH=str(app_folder))
    assert code == 0, log

    sent = [json.loads(line) for line in (app_folder / "sent").read_text().splitlines()]
    assert {kind for kind, _ in sent} == {"event"}
    crumbs = [[each["message"] for each in event.get("breadcrumbs", {}).get("values", ())] for _, event in sent]
    assert crumbs == ([[f"mixing {retried}"], [f"mixing {died}"]] if recipe == "hook" else [[]])
    for _, event in sent:
        [exception] = event["exception"]["values"]
        assert (exception["type"], exception["stacktrace"]["frames"][-1]["function"]) == ("KeyError", "paint")
    written = (app_folder / "app.log").read_text()
    assert f"job_dead job_id={died} job_kind=paint" in written
    assert 'raise KeyError("colour")' in written
    # Each line appears once, and only as JSON.
    said, dead = (line for line in map(json.loads, log.splitlines()) if line.get("job_id") == died)
    assert (said["order"], said["name"], said["extra_job_id"]) == (7, "tea", "mine")
    assert dead["event"] == "job_dead"
