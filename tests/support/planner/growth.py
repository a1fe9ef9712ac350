"""Compares what a step of a built-in job costs beside little data and beside much, early and late in the job."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from psycopg.errors import Diagnostic

from planner.plans import SETTINGS, Connection, Plan

# Stale statistics describe the tables as they were before the load.
STATISTICS = ("fresh", "stale", "missing")
GROWTH = 1.5  # a larger index has more levels
SLACK = 40  # buffers or rows: a small step varies by more than its share


@dataclass
class Work:
    buffers: int = 0
    rows: int = 0  # that any node of any plan has returned or discarded, which includes the comparisons of a join


def _rows(node: Plan) -> int:
    discarded = sum(count for name, count in node.items() if name.startswith("Rows Removed by"))
    own = (node["Actual Rows"] + discarded) * node["Actual Loops"]
    return round(own) + sum(map(_rows, node.get("Plans", ())))


@contextmanager
def measuring(conn: Connection) -> Iterator[Work]:
    """Count the work of the block's one statement, with that of its functions and triggers. Needs a superuser.

    A session's first call of a function also reads the catalog, so measure a later one.
    """
    work = Work()

    def add(diagnostic: Diagnostic) -> None:
        _, found, text = (diagnostic.message_primary or "").partition("plan:\n")
        if found:
            plan = json.loads(text)["Plan"]
            work.rows += _rows(plan)
            # The buffers of a statement include those of the statements inside it.
            work.buffers = max(work.buffers, plan["Shared Hit Blocks"] + plan["Shared Read Blocks"])

    conn.execute(SETTINGS)
    # A function that sets client_min_messages would hide notices.
    conn.execute("set auto_explain.log_buffers = on; set auto_explain.log_level = info")
    conn.add_notice_handler(add)
    try:
        yield work
    finally:
        conn.remove_notice_handler(add)
        conn.execute("set auto_explain.log_min_duration = -1")
    assert work.rows, "no plan was seen"


@contextmanager
def loading(conn: Connection, statistics: str, *tables: str) -> Iterator[None]:
    """Give these tables of schema mdm one of the STATISTICS, around a block that fills them."""
    analyze = f"analyze {', '.join(f'mdm.{table}' for table in tables)}".encode()
    if statistics == "stale":
        conn.execute(analyze)
    yield
    if statistics == "fresh":
        conn.execute(analyze)


def assert_flat(**steps: Work) -> None:
    """Require that no step costs much more than the first."""
    first, *others = steps.values()
    for other in others:
        assert other.buffers <= GROWTH * first.buffers + SLACK, steps
        assert other.rows <= GROWTH * first.rows + SLACK, steps
