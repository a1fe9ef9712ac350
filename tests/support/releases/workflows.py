"""Workflows as the guide of version 0.4.0 taught them. Both that release and the checkout run them."""

import os

from jobrunner import Jobs, PermanentError, Signal, WaitFailed

jobs = Jobs()
NOTE = "insert into public.note (job_id, text) values (%s, %s)"


@jobs.handler
def part(job, ctx, name: str):
    ctx.write(NOTE, [job.id, f"part {name}"])
    if name == "bad":
        raise PermanentError("bad")
    return name.upper()


@jobs.handler
def plain(job, ctx, edited: bool = False):
    ctx.write(NOTE, [job.id, "begun"])
    names = ctx.step("names", lambda: {"us": 1, "europe": 2})
    more = ["asia"] if edited and "DEPLOYED" in os.environ else []
    parts = ctx.wait("parts", [part.new(name) for name in [*more, *sorted(names)]])
    ctx.wait("nothing", [])
    try:
        ctx.wait("bad", part.new("bad"))
    except WaitFailed:
        ctx.write(NOTE, [job.id, "handled"])
    ctx.sleep("nap", 0)
    reviews = [ctx.wait(f"review {n}", Signal(f"review {n}"), timeout="3d") for n in range(3)]
    ctx.write(NOTE, [job.id, "ended"])
    return [*parts, *reviews]


@jobs.handler
async def concurrent(job, ctx):
    reviews = []
    for n in range(3):
        ctx.write(NOTE, [job.id, f"asked {n}"])
        reviews.append(await ctx.wait(f"review {n}", Signal(f"review {n}")))
    return reviews
