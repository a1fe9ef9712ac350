"""`ctx.write()`: statements that a handler records, and that commit together with its job's completion."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from jobrunner.db.libpq import CACHED_CHARACTERS, Statement, capture
from jobrunner.errors import PermanentError
from jobrunner.execution.outcome import Outcome, failed
from jobrunner.execution.steps import is_in_step

MAX_STATEMENTS: Final = 1000  # of one job
MAX_BYTES: Final = 8 * 2**20  # of their texts and parameters
# None of these can end the transaction. They are also the statements that PREPARE accepts.
COMMANDS: Final = re.compile(rb"[\s(]*(insert|update|delete|merge|select|with)\b", re.IGNORECASE)
COMMENTS_AND_QUOTES: Final = re.compile(
    rb"""--[^\n\r]* | /\* | (?<![\w$])[eE]'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*"
    | (?<![\w$])(\$(?:[^\W\d]\w*)?\$).*?\1""",
    re.VERBOSE | re.DOTALL,
)
COMMENT_DELIMITERS: Final = re.compile(rb"/\*|\*/")


class Writes:
    """The statements of one attempt. A call of a bulk handler has the allowance of all its `jobs`."""

    def __init__(self, jobs: int = 1) -> None:
        self.statements: list[Statement] = []
        self.size_bytes = 0
        self._jobs = jobs

    def add(self, sql: Any, params: Any = None) -> None:
        """Record a statement with the current values of its parameters. `Context.write` lists what is raised."""
        if is_in_step():
            raise RuntimeError(
                "write() inside a step: a later attempt would skip the step, and lose the write; "
                "return the values from the step, and write after it"
            )
        statement = capture(sql, params)
        (_check_cached if len(statement.sql) <= CACHED_CHARACTERS else _check)(statement.sql)
        size_bytes = self.size_bytes + len(statement.sql) + sum(map(_size_bytes, filter(None, statement.params)))
        if len(self.statements) >= MAX_STATEMENTS * self._jobs or size_bytes > MAX_BYTES * self._jobs:
            raise PermanentError(
                f"write() takes at most {MAX_STATEMENTS} statements and {MAX_BYTES // 2**20} MiB for each job: "
                "use ctx.connection() or ctx.chunk() for more"
            )
        self.statements.append(statement)
        self.size_bytes = size_bytes


def _size_bytes(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


def write_failed(error: Exception) -> Outcome:
    """Return the outcome of a job whose recorded statement has failed."""
    return failed(f"{type(error).__name__} in write(): {error}")


def _check(sql: str) -> None:
    """Explain at the call what the server would refuse later, or what could end the shared transaction."""
    code = _without_comments_and_quotes(sql.encode())
    if not COMMANDS.match(code):
        raise ValueError(
            "write() takes an INSERT, UPDATE, DELETE, MERGE or SELECT statement: use ctx.connection() for any other"
        )
    if b";" in code.rstrip(b"; \t\r\n"):
        raise ValueError("write() takes one statement: call it once for each")
    if "\0" in sql:
        raise ValueError("the statement has a NUL character: pass values as parameters")


_check_cached: Final = lru_cache(maxsize=1024)(_check)


def _without_comments_and_quotes(sql: bytes) -> bytes:
    parts = []
    position = 0
    while found := COMMENTS_AND_QUOTES.search(sql, position):
        parts.append(sql[position : found.start()])
        position = _end_of_comment(sql, found.start()) if found[0] == b"/*" else found.end()
    return b" ".join([*parts, sql[position:]])


def _end_of_comment(sql: bytes, start: int) -> int:
    """Find the end of a block comment. In PostgreSQL they nest."""
    depth = 0
    for delimiter in COMMENT_DELIMITERS.finditer(sql, start):
        depth += 1 if delimiter[0] == b"/*" else -1
        if depth == 0:
            return delimiter.end()
    return len(sql)
