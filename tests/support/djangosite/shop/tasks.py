import asyncio
import json
import os
from importlib import import_module

from jobrunner import RateLimited
from jobrunner.django import jobs

from .backends import AlsoAsync
from .models import Order

api = import_module(os.environ["SITE_TASKS"])
wrapped = []
woken = []


@jobs.around
def note(job, ctx):
    wrapped.append(job.id)
    yield


@api.task
def order(item, *, copies=1):
    Order.objects.create(item=item)
    return (item, copies)


@api.task
def parse(text):
    return json.loads(text)


@api.task
async def count(delay=0):
    await asyncio.sleep(delay)
    return await Order.objects.acount()


@api.task(takes_context=True, backend="patient", queue_name="any name")
def third_time_lucky(context):
    if context.attempt < 3:
        raise (KeyError, OSError)[context.attempt - 1]("not yet")
    return len(context.task_result.errors)


@api.task
def refused():
    raise RateLimited("3600", "429")


@api.task
def log_in(token):
    raise ValueError(f"refused {token}")


@api.task
def export(size):
    return "x" * size if size else None


@api.task(backend="custom")
def echo(text):
    return text


async def sleep(seconds):
    try:
        return await asyncio.sleep(seconds, "rested")
    except asyncio.CancelledError:
        woken.append(seconds)
        raise


@api.task(backend="custom")
async def nap(seconds):
    return await sleep(seconds)


async def doze(seconds):
    return await sleep(seconds)


doze = AlsoAsync(func=doze, backend="custom", priority=0, queue_name="default", run_after=None)


def plain():
    Order.objects.create(item="must not run")
