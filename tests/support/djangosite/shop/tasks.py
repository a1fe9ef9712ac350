import asyncio
import json
import os
from importlib import import_module

from jobrunner import RateLimited
from jobrunner.django import jobs

from .models import Order

api = import_module(os.environ["SITE_TASKS"])
wrapped = []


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


def plain():
    Order.objects.create(item="must not run")
