"""The measured handlers that use an ORM. BENCH_WORK says which one, and how many steps come first."""

from functools import partial
from operator import add
from typing import Final

from benchhandlers import jobs, record
from peerwork import WORK, orm_transaction

from jobrunner import Context

transaction: Final = orm_transaction()


@jobs.handler
def orm_separately(n: int) -> None:
    record()
    transaction(n, None)


@jobs.handler
def orm_finish(ctx: Context, n: int) -> None:
    record()
    for step in range(WORK["steps"]):
        ctx.step(f"step-{step}", partial(add, step, 1))
    transaction(n, ctx.finish)
