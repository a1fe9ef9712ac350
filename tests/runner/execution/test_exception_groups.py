"""Exception groups: outcome exceptions keep their meaning, and `retry_on` and `last_error` look at the members."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest

from factories.jobs import enqueue, job, make_kind, value
from jobrunner import BulkContext, Jobs, PayloadError, PermanentError, RateLimited, RetryLater, Snooze
from jobrunner.errors import ungrouped
from jobrunner.execution.outcome import outcome_of
from jobrunner.model.middleware import hook_of, is_retried, surround
from jobrunner.testing import call, run_due
from runnerkit import drain


@dataclass
class Item:
    n: int = 0


async def raise_in_groups(error, depth=2):
    if not depth:
        raise error
    async with asyncio.TaskGroup() as group:
        group.create_task(raise_in_groups(error, depth - 1))


def jobs_raising(error, form="async"):
    jobs = Jobs()

    async def single():
        await raise_in_groups(error)

    async def bulk(ctx: BulkContext, items: list[Item]):
        if form == "bulk":
            await single()
        ctx.fail(items[0], ExceptionGroup("", [error]))

    if form == "async":
        jobs.handler(name="sync", retry_on=OSError)(single)
    else:
        jobs.bulk(Item, name="sync")(bulk)
    return jobs


@pytest.mark.parametrize(
    ("winner", "loser"),
    [
        (RateLimited(60), RateLimited(1)),
        (RateLimited(1), RetryLater(60, "")),
        (RetryLater(1, ""), Snooze(60, "")),
        (PermanentError(), RateLimited(60)),
        (PermanentError(), PayloadError()),
    ],
)
def test_strongest_member_decides(winner, loser):
    assert ungrouped(ExceptionGroup("", [loser, ExceptionGroup("", [winner, loser])])) is winner


def test_group_with_another_error_is_an_ordinary_failure():
    group = ExceptionGroup("", [RateLimited(), ExceptionGroup("", [RateLimited(), ValueError()])])
    assert ungrouped(group) is group


@pytest.mark.quick(every=5)
@pytest.mark.parametrize("in_runner", [True, False], ids=["runner", "run_due"])
@pytest.mark.parametrize("form", ["async", "bulk", "bulk item"])
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (RateLimited("1h", "why"), ("pending", 0, "released: why")),
        (Snooze("1h", "why"), ("pending", 0, "released: why")),
        (RetryLater("1h", "why"), ("pending", 1, "RetryLater: why")),
        (PermanentError("why"), ("dlq", 1, "PermanentError: why")),
    ],
)
def test_job_ends_as_without_the_group(conn, dsn, error, expected, form, in_runner):
    make_kind(conn, "sync")
    job_id = enqueue(conn, "sync")
    if in_runner:
        drain(dsn, jobs_raising(error, form))
    else:
        run_due(conn, jobs_raising(error, form), raise_errors=False)
    after = job(conn, job_id)
    assert (after["status"], after["attempts"], after["last_error"]) == expected
    assert value(conn, "select count(*) from mdm.v_job_cool_down") == isinstance(error, RateLimited)


def test_helpers_raise_the_member(conn):
    jobs = jobs_raising(RateLimited())
    with pytest.raises(RateLimited):
        asyncio.run(call(jobs["sync"], {}))
    make_kind(conn, "sync")
    enqueue(conn, "sync")
    with pytest.raises(RateLimited):
        run_due(conn, jobs)


@pytest.mark.parametrize("form", ["plain", "async", "async hook", "hidden coroutine"])
@pytest.mark.parametrize("other", [Snooze(1, ""), ValueError()], ids=["outcomes", "mixed"])
def test_hooks_see_the_member_and_the_executor_gets_the_group(form, other):
    member = RateLimited()
    group = ExceptionGroup("", [other, member])
    seen = []

    def hook(job, ctx):
        try:
            yield
        except Exception as error:
            seen.append(error)
            raise

    async def async_hook(job, ctx):
        try:
            yield
        except Exception as error:
            seen.append(error)
            raise

    def plain(job, ctx):
        raise group

    async def coroutine(job, ctx):
        raise group

    hooks = [hook_of(hook), hook_of(async_hook if form == "async hook" else hook)]
    run = surround("sync", plain if form == "plain" else coroutine, hooks, is_async=form.startswith("async"))
    with pytest.raises(ExceptionGroup) as raised:
        asyncio.run(run(None, None))
    assert raised.value is group
    assert seen == [group if isinstance(other, ValueError) else member] * 2
    assert member.__context__ is None  # or the job would store a traceback


def test_hook_may_swallow_the_member():
    jobs = Jobs()

    @jobs.around
    def ignore(job, ctx):
        with suppress(Snooze):
            yield

    @jobs.handler
    async def sync():
        await raise_in_groups(Snooze(1, ""))

    assert asyncio.run(call(sync, {})) is None


@pytest.mark.parametrize("in_runner", [True, False], ids=["runner", "run_due"])
@pytest.mark.parametrize(
    ("error", "status"), [(ConnectionError("the price service is down"), "pending"), (KeyError("price"), "dlq")]
)
def test_retry_on_and_last_error_look_inside_the_group(conn, dsn, error, status, in_runner):
    make_kind(conn, "sync")
    job_id = enqueue(conn, "sync")
    if in_runner:
        drain(dsn, jobs_raising(error))
    else:
        run_due(conn, jobs_raising(error), raise_errors=False)
    after = job(conn, job_id)
    assert after["status"] == status
    assert after["last_error"].endswith(f"(1 sub-exception): {type(error).__name__}: {error}")


@pytest.mark.parametrize(
    ("other", "expected"),
    [(TimeoutError(), True), (RetryLater(1, ""), True), (ValueError(), False), (PermanentError(), False)],
)
def test_group_is_retried_only_if_each_member_would_be(other, expected):
    assert is_retried(ExceptionGroup("", [OSError(), ExceptionGroup("", [other])]), OSError) == expected


def test_error_names_the_first_five_different_members():
    class Unreadable(Exception):
        def __str__(self):
            raise RuntimeError

    group = ExceptionGroup("all", [Unreadable(), OSError("down"), OSError("down"), *map(ValueError, range(5))])
    members = "Unreadable; OSError: down; ValueError: 0; ValueError: 1; ValueError: 2; and 2 more"
    assert outcome_of(group).text == f"ExceptionGroup: all (8 sub-exceptions): {members}"


def test_redacted_value_in_a_member_is_hidden(conn, dsn):
    async def leak(job, ctx):
        await raise_in_groups(OSError(f"refused {job.payload['token']}"))

    job_id = enqueue(conn, make_kind(conn, "sync", redact=["token"]), {"token": "hunter2-hunter2"})
    drain(dsn, {"sync": leak})
    stored = job(conn, job_id)["last_error"]
    assert "OSError: refused" in stored
    assert "hunter2" not in stored
