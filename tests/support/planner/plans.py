"""What the statements inside the functions do: their plans, as notices of the session that runs them."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, LiteralString

import psycopg
from psycopg.errors import Diagnostic

Connection = psycopg.Connection[Any]
Plan = dict[str, Any]
Open = Callable[[], Connection]

SETTINGS: LiteralString = """
    load 'auto_explain';
    set auto_explain.log_min_duration = 0;
    set auto_explain.log_nested_statements = on;
    set auto_explain.log_analyze = on;
    set auto_explain.log_timing = off;
    set auto_explain.log_format = json;
    set auto_explain.log_level = notice;
"""
# Both come when their time is up, so they would be part of a measured claim only now and then.
NEITHER_SWEEP_NOR_SURVEY: LiteralString = """
    select set_config(timer, (extract(epoch from clock_timestamp()) + 9)::text, true)
    from unnest(array['mdm.sweep_at', 'mdm.survey_at']) timer
"""


@dataclass
class Watch:
    """What was seen: the indexes by which one table was reached, `seq` for a walk over it, and whether JIT ran."""

    table: str = "aa_job"
    indexes: set[str] = field(default_factory=set)
    removed: int = 0
    read: int = 0  # the most rows that one scan has kept or removed
    jit: bool = False
    plans: list[str] = field(default_factory=list)  # as JSON

    def add(self, diagnostic: Diagnostic) -> None:
        """Take the plan out of one notice of auto_explain."""
        message = diagnostic.message_primary or ""
        _, found, text = message.partition("plan:\n")
        if found:
            self.add_plan(text)

    def add_plan(self, text: str) -> None:
        """Parse a plan only if it reaches the table. Most do not, and they are long."""
        self.plans.append(text)
        self.jit = self.jit or '"JIT": ' in text
        if f'"Relation Name": "{self.table}"' in text:
            self.walk(json.loads(text)["Plan"], None)

    def walk(self, node: Plan, parent: str | None) -> None:
        """Note how a plan reaches the table, where it is run at all; a bitmap is named by the table above it."""
        if not node.get("Actual Loops"):  # a function's own EXPLAIN has none
            return
        relation = node.get("Relation Name", parent)
        if relation == self.table:
            if node["Node Type"] == "Bitmap Index Scan":
                self.indexes.add(f"bitmap {node['Index Name']}")
            elif node["Node Type"] in ("Index Scan", "Index Only Scan", "Seq Scan"):
                self.indexes.add(node.get("Index Name", "seq"))
            lost = node.get("Rows Removed by Filter", 0) + node.get("Rows Removed by Index Recheck", 0)
            self.removed = max(self.removed, lost * node["Actual Loops"])
            self.read = max(self.read, (node["Actual Rows"] + lost) * node["Actual Loops"])
        if "Join Filter" in node and self.reaches(node):
            self.removed = max(self.removed, node.get("Rows Removed by Join Filter", 0) * node["Actual Loops"])
        for child in node.get("Plans", ()):
            self.walk(child, relation if node["Node Type"].startswith("Bitmap") else None)

    def of(self, table: str) -> Watch:
        """What the same statements did to another table."""
        other = Watch(table)
        for text in self.plans:
            other.add_plan(text)
        return other

    def reaches(self, node: Plan) -> bool:
        """Whether the table is read below this node."""
        return node.get("Relation Name") == self.table or any(map(self.reaches, node.get("Plans", ())))


@contextmanager
def watching(conn: Connection, table: str = "aa_job") -> Iterator[Watch]:
    """Collect the plans of all that this session runs, functions' inner statements included."""
    watch = Watch(table)
    conn.execute(SETTINGS)
    conn.add_notice_handler(watch.add)
    try:
        yield watch
    finally:
        conn.remove_notice_handler(watch.add)
        conn.execute("set auto_explain.log_min_duration = -1")


def buffers(conn: Connection, query: LiteralString, *parameters: Any) -> int:
    """Run a query and return the pages it touched, those of its functions' inner statements included."""
    [[[found]]] = conn.execute(b"explain (analyze, buffers, timing off, format json) " + query.encode(), parameters)
    return int(found["Plan"]["Shared Hit Blocks"] + found["Plan"]["Shared Read Blocks"])
