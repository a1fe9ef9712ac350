"""Workflows and a batch whose rules have changed after 0.16.0. REPAIRED stands for a deployment that corrects them."""

import os
from functools import partial

from jobrunner import DeadJob, Jobs, PermanentError, Signal

jobs = Jobs()


def is_repaired():
    return "REPAIRED" in os.environ


def note(ctx, text):
    with ctx.chunk() as chunk:
        chunk.connection.execute("insert into note (text) values (%s)", [text])


@jobs.handler
def undo(ctx, dead: DeadJob):
    note(ctx, f"undo {dead.job_kind}: {dead.cause}, {dead.needs_repair}")


@jobs.handler(on_death="undo")
def bill(ctx):
    for customer in ("ada", "bob"):
        name = f"invoice {customer}" if is_repaired() and customer != "ada" else "invoice"
        ctx.step(name, partial(note, ctx, f"invoice {customer}"))
    ctx.wait("paid", Signal("paid"))


@jobs.handler(on_death="undo")
def ship(ctx):
    ctx.wait("parcels", Signal("parcels"), returns=int)


@jobs.handler
def copy(ctx):
    ctx.wait("mounted", Signal("mounted"))
    if not is_repaired():
        raise PermanentError("unreadable")


@jobs.handler
def delete_originals(ctx):
    note(ctx, "deleted")
