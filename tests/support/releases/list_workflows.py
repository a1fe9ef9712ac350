"""Workflows with lists, races and caught errors. Both version 0.5.0 and the checkout run them."""

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace

from jobrunner import Jobs, Signal

jobs = Jobs()
NOTE = "insert into public.note (job_id, text) values (%s, %s)"


class Declined(Exception):
    pass


def charge():
    error = Declined("no funds")
    error.response, error.path = SimpleNamespace(status_code=402), Path("receipt.pdf")
    raise error


@jobs.handler
def part(job, ctx, name: str, at: int = 0):
    ctx.write(NOTE, [job.id, name])
    return name.upper()


@jobs.handler
async def rounds(ctx, edited: bool = False):
    results = []
    for n in range(3):
        names = [f"{name}{n}" for name in ("yx" if edited and "DEPLOYED" in os.environ else "xy")]
        results += await ctx.wait(f"parts {n}", [part.new(name, at=os.getpid()) for name in names])
        results += await asyncio.gather(*(ctx.step(f"{name} {n}", lambda name=name: name) for name in "ab"))
        try:
            await ctx.step(f"charge {n}", charge)
        except Declined as error:
            results.append(str(error))
        await ctx.wait(f"review {n}", Signal(f"review {n}"))
    return results


@jobs.handler
def reminded(ctx):
    export = part.new("export")
    ctx.wait("remind", [Signal("sent"), export], until="first")
    ctx.wait("review", Signal("review 0"))
    return ctx.wait("export", export)
