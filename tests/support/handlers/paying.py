"""A handler that pays the command's rates in batches."""

from jobrunner.model.job import Traits, set_traits


def pay(job, ctx):
    """Take five tokens, use one, and return how many there were."""
    granted, _ = ctx.local_tokens.take(5)
    ctx.local_tokens.refund(granted - 1)
    return granted


set_traits(pay, Traits(starts_for_free=True))
HANDLERS = {"pay": pay}
