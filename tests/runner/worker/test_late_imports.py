"""Jobs import none of our modules, because a deployment may have replaced the files since the runner started."""

import os
import subprocess
import sys

import pytest

from factories.jobs import enqueue, make_kind, statuses

pytestmark = pytest.mark.slow

APPLICATION = """
import sys
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from jobrunner import Jobs

jobs = Jobs()

@jobs.lifespan
def watch():
    before = set(sys.modules)
    yield
    print("late:", [name for name in sys.modules.keys() - before if name.startswith("jobrunner")])

@jobs.handler
async def child(ctx, day: date):
    ctx.write(t"select {day}")
    return await ctx.step("price", lambda: Decimal("9.90"))

@jobs.handler
def workflow(ctx):
    ctx.write("select %s", [ctx.step("one", lambda: 1)])
    ctx.sleep("nap", 0)
    ctx.wait("child", child.new(date(2100, 1, 31)))
    ctx.progress(1)
    ctx.connection().execute("select 1")

@dataclass
class Item:
    pass

@jobs.bulk(Item)
def bulk(ctx, items):
    ctx.write("select 1")

@jobs.handler(retry_on=OSError)
def failing():
    raise KeyError

@jobs.handler
def callback(): ...
"""


def test_jobs_import_none_of_our_modules(conn, dsn, tmp_path):
    (tmp_path / "shop.py").write_text(APPLICATION)
    make_kind(conn, "child")
    for kind in ("workflow", "bulk", "failing"):
        enqueue(conn, make_kind(conn, kind))
    enqueue(conn, make_kind(conn, "callback"), {"batch": {"done": 1, "dlq": 0, "failed": 0, "deleted": 0}})
    kinds = "child,workflow,bulk,failing,callback"
    command = [sys.executable, "-m", "jobrunner", "--handlers", "shop", "--kinds", kinds, "--drain"]
    done = subprocess.run(
        command, cwd=tmp_path, env=os.environ | {"JOBRUNNER_DSN": dsn}, capture_output=True, text=True, timeout=120
    )
    assert "late: []" in done.stdout, done.stdout + done.stderr
    assert statuses(conn) == {"done": 4, "dlq": 1}, done.stderr
