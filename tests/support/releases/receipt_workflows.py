"""Workflows that pass a dict with a Decimal, or get one from a signal. 0.19.0 and the checkout run them."""

import os
from decimal import Decimal

from jobrunner import Jobs, Signal

jobs = Jobs()
CONTEXT = {"total": "9.90" if "REPAIRED" in os.environ else Decimal("9.90")}


@jobs.handler
def receipt(context: dict):
    return context["total"]


@jobs.handler
async def order(ctx, is_early: bool):
    first = await ctx.wait("receipt", receipt.new(CONTEXT)) if is_early else "9.90"
    await ctx.wait("paid", Signal("paid"))
    return [first, await ctx.wait("copy", receipt.new(CONTEXT))]


@jobs.handler
def book(ctx):
    return ctx.wait("paid", Signal("paid"))["amount"] * 2
