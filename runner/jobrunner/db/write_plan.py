"""Lines up the recorded statements of one or more jobs for one transaction.

Each is sent as psycopg sends it, with its values apart from its text. Between two jobs, `mdm.end_job_writes` does what
the end of a transaction would do.
"""

import re
from bisect import bisect_right
from collections.abc import Hashable, Sequence
from functools import lru_cache
from typing import Final

from jobrunner.db.libpq import CACHED_CHARACTERS, Statement
from jobrunner.db.session_state import RESET_ROLE, RUN_DEFERRED

END_WRITES: Final = "call mdm.end_job_writes()"
LEAVE_ROLE: Final = (RUN_DEFERRED[-1], *RESET_ROLE)
DEALLOCATE: Final = Statement("deallocate all")
CLOCK: Final = Statement("select pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())::numeric")
# A function that a statement calls for its effect may set anything. Plain DML can do so only through a trigger.
PLAIN_DML: Final = re.compile(r"\s*(insert|update|delete|merge)\b(?!.*set_config)", re.IGNORECASE | re.DOTALL)


class WritePlan:
    """The statements to send, including the deferred checks of the last job.

    Args:
        jobs: The recorded statements of each job.
        restore: The statements that follow the reset between two jobs.
        may_prepare: Whether repeated statements are prepared. That deallocates all others of the session.
    """

    def __init__(self, jobs: Sequence[Sequence[Statement]], restore: Sequence[str], *, may_prepare: bool) -> None:
        self.statements = [DEALLOCATE, CLOCK] if may_prepare else [CLOCK]
        self._may_prepare = may_prepare
        self._names: dict[Hashable, bytes] = {}
        self._call_sequences: dict[Hashable, int] = {}
        self._starts: list[int] = []
        first_clock = len(self.statements) - 1
        leave_role = self._own(LEAVE_ROLE)
        end_writes = self._own([END_WRITES, *restore])
        for number, statements in enumerate(jobs, 1):
            self._starts.append(len(self.statements))
            may_have_role = self._add(statements)
            if number == len(jobs):
                self.statements += map(Statement, RUN_DEFERRED)
                break
            if may_have_role:  # that role may be unable to call the procedure
                self.statements += leave_role
            self.statements += end_writes
        self.clocks = (first_clock, len(self.statements))  # the positions of the two readings of the server's clock
        self.statements.append(CLOCK)

    def job_at(self, position: int) -> int | None:
        """Return the index of the job to which the statement at this position belongs."""
        return bisect_right(self._starts, position) - 1 if self._starts[0] <= position < self.clocks[1] else None

    def _own(self, texts: Sequence[str]) -> list[Statement]:
        return [Statement(sql, name=self._new_name(sql) if self._may_prepare else b"") for sql in texts]

    def _new_name(self, key: Hashable) -> bytes:
        return self._names.setdefault(key, b"write_%d" % len(self._names))

    def _add(self, statements: Sequence[Statement]) -> bool:
        """Add statements, and return whether one of them may have changed the session.

        Parsing depends on the role, the search path and the time zone. So two jobs share a prepared statement only
        if they have made the same calls before it.
        """
        calls = 0  # the number of the sequence of calls so far
        for statement in statements:
            sql, params, types, _ = statement
            if self._may_prepare:
                key = (sql, types, calls)
                name = self._names.get(key)
                if name is None:  # preparing pays off only for a statement that comes again
                    self._new_name(key)
                else:
                    statement = Statement(sql, params, types, name)
            self.statements.append(statement)
            if not _is_plain(sql):
                calls = self._call_sequences.setdefault((calls, sql, *params), len(self._call_sequences) + 1)
        return calls != 0


def _is_plain(sql: str) -> bool:
    return _matches_cached(sql) if len(sql) <= CACHED_CHARACTERS else PLAIN_DML.match(sql) is not None


@lru_cache(maxsize=1024)
def _matches_cached(sql: str) -> bool:
    return PLAIN_DML.match(sql) is not None
