"""Keeps the platform's own functions and triggers working: after our renames, and when a job fires them."""

import re
from collections import Counter
from typing import Final

from jobrunner.schema.plan.catalog import Routine, Table
from jobrunner.schema.plan.draft import Draft, Rename, listed
from jobrunner.schema.plan.values import ACTING_PRINCIPAL

# What precedes the name of a table or type, and never that of a column or variable.
BEFORE_A_TABLE_OR_TYPE: Final = r"\bmdm\.|::|\b(?:insert\s+into|update|join|(?<!distinct )from)\s+"
# In the order in which PostgreSQL prefers them. In a job, $user would be another role.
STORED_PATH: Final = """
    select replace(substr(c, length('search_path=') + 1), '"$user"', r::text)
    from pg_db_role_setting s, unnest(s.setconfig) c, unnest(%s::regrole[]) r
    where c ^@ 'search_path=' and s.setrole in (0, r)
      and s.setdatabase in (0, (select oid from pg_database where datname = current_database()))
    order by s.setrole = 0, s.setdatabase = 0, r::text"""
CLOSED_ROUTINES: Final = """
    select distinct p.oid::regprocedure::text
    from pg_proc p
    join pg_depend d on d.refclassid = p.tableoid and d.refobjid = p.oid
    left join pg_attrdef a on a.tableoid = d.classid and a.oid = d.objid
    left join pg_constraint k on k.tableoid = d.classid and k.oid = d.objid
    where coalesce(a.adrelid, k.conrelid) = any (%s::regclass[])
      and not has_function_privilege('public', p.oid, 'execute')
    order by 1"""
GRANTS: Final = """\
-- -- Or grant mdm_owner what they use, in any schema. A table that forces row-level security needs this way:
-- grant usage on schema <schema> to mdm_owner;
-- grant select, insert, update on <table> to mdm_owner;
-- grant usage on sequence <sequence> to mdm_owner;
-- grant execute on function <function> to mdm_owner;
-- create policy mdm_jobs on <table> to mdm_owner using (true);"""
SETTINGS: Final = """\
-- -- Jobs have none of your settings, so read them with current_setting(name, true). To give an import its author:
-- create function mdm.set_author() returns trigger language plpgsql as $$
--   begin perform set_config('<setting>', {}::text, true); return null; end $$;
-- create trigger _set_author before insert or update on mdm.ddm_entity when (current_user = 'mdm_owner'
--   and current_setting('mdm.import_id', true) <> '') execute function mdm.set_author();"""


def follow_renames(draft: Draft) -> None:
    """Ask about each function whose text has an old name. PostgreSQL itself updates views, indexes and policies."""
    renames = sorted(draft.renames, key=lambda rename: rename.table is not None)
    triggers = draft.catalog.triggers
    for routine in _platform_routines(draft):
        fired_by = {trigger.table for trigger in triggers if trigger.routine == routine.sql}
        source = routine.source
        for rename in renames:
            source = _renamed(source, rename, fired_by)
        doubts = _old_names(source, renames, fired_by | set(re.findall(r"\w+", routine.sql)))
        if doubts or source != routine.source:
            note = f"Your function {routine.sql} is redefined for the new names. Check each change, also in constants."
            definition = routine.definition.replace(routine.source, source).strip() + ";"
            draft.confirm(f"{note} It may still mean {doubts}." if doubts else note, definition)
    for trigger in triggers:
        arguments = trigger.definition.partition(" EXECUTE ")[2].partition("(")[2]
        if doubts := _old_names(arguments.replace("'", " "), renames, {trigger.table}):
            definition = trigger.definition.replace("CREATE TRIGGER", "CREATE OR REPLACE TRIGGER", 1)
            draft.ask(f"Arguments of your trigger {trigger.name} may mean {doubts}. Correct them.", f"{definition};")


def let_jobs_fire_triggers(draft: Draft) -> None:
    """Ask how the triggers of the tables that jobs write get their rights, and their search path."""
    written = {
        name: table.sql
        for name, table in draft.catalog.tables.items()
        if draft.contract.is_written(name) or name == draft.outbox or draft.has_step(f" on {table.sql} to mdm_owner;")
    }
    for (name,) in draft.rows(CLOSED_ROUTINES, list(written.values())):  # those of defaults and constraints
        draft.propose(f"grant execute on routine {name} to mdm_owner;")
    fired = {trigger.routine for trigger in draft.catalog.triggers if trigger.table in written}
    routines = [routine for routine in _platform_routines(draft) if routine.sql in fired]
    if not routines:
        return
    [(path,), *_] = [*draft.rows(STORED_PATH, draft.writers or [draft.owner]), ("mdm, public",)]
    unpinned = [routine.sql for routine in routines if not routine.has_search_path]
    invokers = [routine.sql for routine in routines if not routine.is_definer]
    note = f"Jobs fire your trigger functions {listed(routine.sql for routine in routines)} as mdm_owner."
    examples = []
    if invokers:
        note += " Choose how they get their rights."
        examples = [
            "-- -- Either let them run as their owner. Also in your own writes, they then pass your policies, and",
            "-- -- current_user is that owner:",
            "-- do $$ begin",
            *(f"--   alter function {name} security definer;" for name in invokers),
            f"--   revoke all on function {listed(invokers)} from public; end $$;",
            GRANTS,
        ]
    if unpinned:
        note += f" For all callers, they get the search_path {path}. Correct it if your application has another."
    draft.confirm(
        note,
        *examples,
        SETTINGS.format(ACTING_PRINCIPAL if ACTING_PRINCIPAL in draft.catalog.routines else "<author>"),
        *(f"alter function {name} set search_path = {path}, pg_temp;" for name in unpinned),
    )


def open_to_jobs(draft: Draft, table: Table, privileges: str) -> list[str]:
    """Return the grant and the policy that let our functions use a table."""
    statements = [f"grant {privileges} on {table.sql} to mdm_owner;"]
    has_policy = draft.rows("select from pg_policy where polrelid = %s::regclass and polname = 'mdm_jobs'", table.sql)
    if table.has_row_security and not has_policy:
        statements.append(f"create policy mdm_jobs on {table.sql} to mdm_owner using (true);")
    return statements


def _platform_routines(draft: Draft) -> list[Routine]:
    return [each for each in draft.catalog.routines.values() if not draft.has_step(f"create function {each.sql}")]


def _renamed(source: str, rename: Rename, fired_by: set[str]) -> str:
    """Replace a name where it can mean nothing else."""
    old = re.escape(rename.old)
    if rename.table is None:
        return re.sub(rf"(?i)({BEFORE_A_TABLE_OR_TYPE}){old}\b(?!\.)", rf"\g<1>{rename.new}", source)
    table = rf"(?<![\w.])(?:mdm\.)?{re.escape(rename.table)}\b"
    bound = Counter(alias.lower() for alias in re.findall(rf"(?i){table}\s+(?:as\s+)?(\w+)", source))
    # An alias may stand for another table in the next statement.
    aliases = [name for name, count in bound.items() if count == len(re.findall(rf"(?i)\b{name}\b(?!\.)", source))]
    if fired_by == {rename.table}:
        aliases += ["new", "old"]
    rows = "|".join([re.escape(rename.table), *aliases])
    source = re.sub(rf"(?i)\b({rows})\.{old}\b", rf"\1.{rename.new}", source)
    column_list = rf"(?i)(insert\s+into\s+{table}\s*)(\([^()]*\))"
    return re.sub(column_list, lambda found: found[1] + _word(rename.old).sub(rename.new, found[2]), source)


def _old_names(source: str, renames: list[Rename], fired_by: set[str]) -> str:
    """List the renames that a text may have missed. A constant counts, unless it only labels a column's value."""
    source = re.sub(r"'(\w+)'(?=\s*,\s*\w+\.\w)", "", source).replace("'", " ")
    return listed(
        f"{rename.table}.{rename.old} (now {rename.new})" if rename.table else f"{rename.old} (now {rename.new})"
        for rename in renames
        if _word(rename.old).search(source)
        and (rename.table is None or rename.table in fired_by or _word(rename.table).search(source))
    )


def _word(name: str) -> re.Pattern[str]:
    """Match a name, but not a text constant that equals it."""
    return re.compile(rf"(?<![\w']){re.escape(name)}\b", re.IGNORECASE)
