"""Runs the recorded statements of many jobs in a loop on the server, and resets the session after each job.

Sending each statement and reset by itself would cost the runner about as much as the rest of a short job.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from typing import Final
from uuid import uuid4

import psycopg

from jobrunner.db.libpq import Statement, type_name

PREFIX: Final = "mdm_write_"  # of prepared statements
# These decide what PREPARE makes of a literal, and which types it infers for parameters.
PARSER_SETTINGS: Final = re.compile("search_path|timezone|datestyle|intervalstyle", re.IGNORECASE)
# A DO block takes no parameter, and values in its text would show in pg_stat_activity.
PASS_STEPS: Final = "select length(set_config('mdm.write_steps', $1, true))"
# A null step ends a job. The error is raised anew, without its context, which quotes the values. Prepared statements
# outlive a rollback, and those that a pooler keeps must stay, so the block drops exactly its own.
LOOP: Final = """do $$
    declare
      v_steps text[] := array(select json_array_elements_text(current_setting('mdm.write_steps')::json));
      v_step text;
      v_jobs_done int := 0;
      v_sqlstate text;
      v_message text;
      v_name text;
    begin
      begin
        foreach v_step in array v_steps loop
          if v_step is not null then
            execute v_step;
          else
            {reset};
            v_jobs_done := v_jobs_done + 1;
          end if;
        end loop;
      exception when others or query_canceled or assert_failure then
        v_sqlstate := sqlstate;
        v_message := sqlerrm;
      end;
      for v_name in select name from pg_prepared_statements where starts_with(name, '{prefix}') loop
        execute format('deallocate %I', v_name);
      end loop;
      if v_sqlstate is not null then
        raise using errcode = v_sqlstate, message = v_message, detail = v_jobs_done;
      end if;
    end $$"""


class Script:
    """Turns statements into plain SQL. PREPARE plans each text once, and resolves types as the protocol does."""

    def __init__(self) -> None:
        self._prefix = PREFIX + uuid4().hex
        self._names: dict[tuple[str, tuple[int, ...], tuple[str, ...]], str] = {}

    def steps(self, statements: Iterable[Statement]) -> list[str]:
        """Return texts to run one by one. If they were joined, an unclosed quote could reach into the values."""
        steps = []
        settings: tuple[str, ...] = ()  # the calls by which this job has changed parser settings
        for sql, params, types in statements:
            name = self._names.get((sql, types, settings))
            if name is None:
                name = self._names[sql, types, settings] = f"{self._prefix}_{len(self._names)}"
                steps.append(f"prepare {name}{_listed(map(type_name, types))} as {sql}")
            steps.append(f"execute {name}{_listed(map(_literal, params))}")
            if "set_config" in sql.lower() and PARSER_SETTINGS.search(call := f"{sql} {params}"):
                settings += (call,)
        return steps

    def closing_steps(self) -> list[str]:
        return [f"deallocate {name}" for name in self._names.values()]


def loop_over(jobs: Iterable[Sequence[Statement]], reset: Sequence[str]) -> list[Statement]:
    """Return the statements that run those of all jobs, with `reset` after each job."""
    script = Script()
    steps: list[str | None] = []
    for statements in jobs:
        steps += script.steps(statements)
        steps.append(None)
    loop = LOOP.format(reset="; ".join(reset), prefix=PREFIX)
    return [Statement(PASS_STEPS, [json.dumps(steps, ensure_ascii=False)], (0,)), Statement(loop)]


def failed_job(error: psycopg.Error) -> int | None:
    """Return the position of the job at which the loop has raised this error, if that is known."""
    detail = error.diag.message_detail or ""
    return int(detail) if detail.isdecimal() else None


def _literal(text: str | None) -> str:
    """Quote a value. An escape string means the same whatever standard_conforming_strings is."""
    return "null" if text is None else "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def _listed(items: Iterable[str]) -> str:
    joined = ", ".join(items)
    return f"({joined})" if joined else ""
