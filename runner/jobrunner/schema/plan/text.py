"""Writes the steps as one SQL file."""

import textwrap
from collections.abc import Sequence
from typing import Final

from jobrunner.schema.plan.draft import Part, Step, dollar_quoted
from jobrunner.schema.plan.roles import LOCK_TABLES, PAGE

WIDTH: Final = 120
HEAD: Final = f"""\
-- Adapts this platform to mdm jobs, and installs it. `jobrunner migrate --plan` wrote this file: see
-- {PAGE}. Run it once, as the installer. It locks your tables until it ends.
-- Each numbered line below is repeated above its statements, which you may change. Later statements build on earlier
-- ones, so to reject a rename, make your own choice in a migration, and write the file again.
"""
CONFIRMATION: Final = """\
begin;
do $$ begin raise exception 'review the renames and decisions at the top of this file, then delete this line'; end $$;
set mdm.plan_is_confirmed = on;
"""
# psql goes on after an error, unless it is told otherwise. The setting is lost with a transaction that fails.
SECOND_TRANSACTION: Final = """\
commit;

-- New enum labels can be used only after a commit. All the rest succeeds or fails together.
begin;
do $$ begin
  if current_setting('mdm.plan_is_confirmed', true) is distinct from 'on' then
    raise exception 'the first part of this file has failed';
  end if;
end $$;
reset mdm.plan_is_confirmed;
set local lock_timeout = '30s';
"""


def render(steps: Sequence[Step], owner: str, locking: str, installation: str) -> str:
    """Return the file: the list for the reader, the platform's part, and our installation."""
    groups = {
        "Renames": [step for step in steps if step.is_rename],
        "Open decisions. The file stops at each, until you have settled it there": [s for s in steps if s.is_open],
        "Proposals": [step for step in steps if step.note and not step.is_rename and not step.is_open],
    }
    numbers = {id(step): n for n, step in enumerate((step for group in groups.values() for step in group), 1)}

    def part(which: Part) -> str:
        texts = [_step(step, numbers.get(id(step))) for step in steps if step.part is which]
        return "".join(texts).replace("\n\n\n--", "\n\n--").strip("\n") + "\n"

    connect = f"\nbegin\n{part(Part.CONNECT)}end\n"
    lists = (
        f"-- {title}:\n" + "".join(_note(step, numbers[id(step)]) for step in group)
        for title, group in groups.items()
        if group
    )
    return "\n".join(
        (
            HEAD,
            *lists,
            CONFIRMATION,
            part(Part.LABELS),
            SECOND_TRANSACTION,
            f"{locking}{LOCK_TABLES}\n",
            part(Part.ROLES),
            f"set local role {owner};\n",
            part(Part.TABLES),
            "reset role;\n",
            "-- The last lines of the file call this, after the installation.",
            f"create procedure pg_temp.connect_jobs() language plpgsql as {dollar_quoted(connect, 'connect')};\n",
            "-- There is nothing to review below this line.",
            installation,
            "call pg_temp.connect_jobs();\ndrop procedure pg_temp.connect_jobs();\ncommit;\n",
        )
    )


def _step(step: Step, number: int | None) -> str:
    statements = "".join(f"{statement}\n" for statement in step.statements)
    if number is None or not (statements or step.is_open):
        return statements
    if step.is_open:
        stop = f"do $$ begin raise exception 'decision {number} is open: settle it, and then delete this line'; end $$;"
        statements = f"{stop}\n{statements if step.is_live else textwrap.indent(statements, '-- ')}"
    return f"\n{_note(step, number)}{statements}\n"


def _note(step: Step, number: int) -> str:
    """Wrapping also removes the line breaks of a name, which would end the comment."""
    return textwrap.fill(step.note, WIDTH, initial_indent=f"-- {number}. ", subsequent_indent="--    ") + "\n"
