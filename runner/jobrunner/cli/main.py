"""The command line: without a subcommand it runs jobs."""

from __future__ import annotations

import os
import sys
import threading
from typing import Any, Final, NoReturn, cast

import psycopg
import typer

from jobrunner import logs
from jobrunner.cli import admin, common, dlq, doctor, environment, jobs, run, schema, top, web
from jobrunner.cli.translate import translated
from jobrunner.db.call import explain
from jobrunner.db.dsn import connect_error
from jobrunner.errors import InterruptedCommand, JobrunnerError, UsageError

EPILOG: Final = (
    "Each option has a variable in the environment: JOBRUNNER_LOG_LEVEL for --log-level. "
    "Exit codes: 0 success; 1 an error; 2 a wrong option or setting; 3 the schema is missing, or of another version "
    "than this package; 4 the database cannot be reached; 5 stopped before its jobs ended, and gave them back; "
    "70 more handlers hang than there are workers; 130 interrupted by Ctrl-C."
)

app = typer.Typer(
    pretty_exceptions_enable=False, rich_markup_mode=None, context_settings={"auto_envvar_prefix": environment.PREFIX}
)
app.callback(invoke_without_command=True, epilog=EPILOG)(run.run)
for command in (
    *(schema.migrate, common.enqueue, common.status, common.kinds),
    *(admin.pause, admin.resume, admin.explain, admin.stop),
    *(doctor.doctor, top.top, web.web),
):
    app.command()(command)
app.add_typer(jobs.group, name="jobs")
app.add_typer(dlq.group, name="dlq")

# The base class of the parser's errors. It is in the package click or in typer, depending on typer's version.
_ParseError: Final = cast(type[Any], typer.BadParameter.__mro__[2])

AWAY: Final = ("08", "53", "57P")  # SQLSTATEs of a server that goes, comes, or is full


def main() -> NoReturn:
    """Run the command line. Every error is one line that names the remedy."""
    threading.excepthook = logs.log_death
    code = execute(sys.argv[1:])
    sys.stdout.flush()
    sys.stderr.flush()
    if threading.active_count() > 1:
        os._exit(code)  # a handler hangs in its thread, and sys.exit would wait for it
    sys.exit(code)


def execute(arguments: list[str]) -> int:
    """Run a command line; returns the exit code."""
    try:
        code = int(app(arguments, prog_name="jobrunner", standalone_mode=False) or 0)
    except JobrunnerError as error:
        return _complain(str(error), error.exit_code)
    except _ParseError as error:
        where = getattr(error.ctx, "command_path", "jobrunner")
        variable = environment.variable_of(error.ctx, getattr(error, "param", None))
        message = f"{variable}{error.format_message()} (see {where} --help)"
        return _complain(translated(arguments) or message, UsageError.exit_code)
    except typer.Abort:
        code = InterruptedCommand.exit_code
    except psycopg.Error as error:
        if error.sqlstate is not None and not error.sqlstate.startswith(AWAY):
            return _complain(explain(error), JobrunnerError.exit_code)
        found = connect_error(error)
        return _complain(str(found), found.exit_code)
    return _complain("interrupted", code) if code == InterruptedCommand.exit_code else code


def _complain(message: str, code: int) -> int:
    print(f"jobrunner: {' '.join(message.split())}", file=sys.stderr)
    return code
