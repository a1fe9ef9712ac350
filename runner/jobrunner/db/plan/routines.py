"""Keeps the platform's own functions and triggers working: after our renames, and when a job fires them."""

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

from jobrunner.db.plan.catalog import Routine, Table
from jobrunner.db.plan.draft import Draft, Rename, listed

PRIVILEGES: Final = frozendict({"insert": r"insert\s+into", "update": "update", "delete": r"delete\s+from"})
# What precedes the name of a table or type, and never that of a column or variable.
BEFORE_A_TABLE_OR_TYPE: Final = r"\bmdm\.|::|\b(?:insert\s+into|update|join|(?<!distinct )from)\s+"
SETTING: Final = re.compile(r"current_setting\s*\(\s*'(\w+\.[\w.]+)'(?:::text)?\s*([,)])", re.IGNORECASE)
SCHEMAS: Final = """
    select quote_ident(n.nspname)
    from pg_namespace n
    join (
      select relnamespace, relname from pg_class
      union select pronamespace, proname from pg_proc
      union select typnamespace, typname from pg_type) o (schema, name) on o.schema = n.oid
    where o.name = any (%s) and n.nspname !~ '^pg_|^information_schema$'
    group by n.nspname
    order by n.nspname <> 'mdm', n.nspname"""
SEQUENCES: Final = """
    select distinct d.refobjid::regclass::text
    from pg_attrdef a
    join pg_depend d on d.classid = a.tableoid and d.objid = a.oid and d.refclassid = 'pg_class'::regclass
    join pg_class s on s.oid = d.refobjid and s.relkind = 'S'
    where a.adrelid = %s::regclass
    order by 1"""
CLOSED_ROUTINES: Final = """
    select p.oid::regprocedure::text
    from pg_proc p
    where not has_function_privilege('public', p.oid, 'execute')
      and p.prorettype <> 'trigger'::regtype
      and (p.oid::regprocedure::text = any (%s) or p.oid in (
        select d.refobjid
        from pg_depend d
        left join pg_attrdef a on a.tableoid = d.classid and a.oid = d.objid
        left join pg_constraint k on k.tableoid = d.classid and k.oid = d.objid
        where d.refclassid = p.tableoid and coalesce(a.adrelid, k.conrelid) = any (%s::regclass[])))
    order by 1"""


def follow_renames(draft: Draft) -> None:
    """Redefine the functions whose text has an old name. PostgreSQL itself updates views, indexes and policies.

    Nothing checks a function's text until it runs, so each old name that is left in it is an open decision.
    """
    renames = sorted(draft.renames, key=lambda rename: rename.table is not None)
    triggers = draft.catalog.triggers
    written = "\n".join(statement for step in draft.steps for statement in step.statements)
    for routine in [each for each in draft.catalog.routines.values() if f"create function {each.sql}" not in written]:
        fired_by = {trigger.table for trigger in triggers if trigger.routine == routine.sql}
        source = routine.source
        for rename in renames:
            source = _renamed(source, rename, fired_by)
        definition = routine.definition.replace(routine.source, source).strip() + ";"
        if doubts := _old_names(source, renames, fired_by):
            draft.ask(f"Your function {routine.sql} may still mean {doubts}. Correct it, and redefine it.", definition)
            draft.rehearse(definition)  # so that the grants for its tables are found under their new names
        elif source != routine.source:
            draft.propose(definition, note=f"Your function {routine.sql} is redefined for the new names.")
    for trigger in triggers:
        arguments = trigger.definition.partition(" EXECUTE ")[2].partition("(")[2]
        if doubts := _old_names(arguments.replace("'", " "), renames, {trigger.table}):
            definition = trigger.definition.replace("CREATE TRIGGER", "CREATE OR REPLACE TRIGGER", 1)
            draft.ask(f"Arguments of your trigger {trigger.name} may mean {doubts}. Correct them.", f"{definition};")


def let_jobs_fire_triggers(draft: Draft) -> None:
    """Give mdm_owner what the triggers, defaults and constraints use on the tables that jobs write."""
    catalog = draft.catalog
    written = [name for name in catalog.tables if draft.contract.is_written(name) or name == draft.outbox]
    fired: dict[str, Routine] = {}
    used: dict[str, set[str]] = {}
    for name in written:  # grows with the tables that triggers write
        routines = [catalog.routines.get(trigger.routine) for trigger in catalog.triggers if trigger.table == name]
        for routine in _with_callees(draft, filter(None, routines)):
            fired[routine.sql] = routine
            for table in catalog.tables.values():
                if not routine.is_definer and (privileges := _privileges(routine.source, table)):
                    used.setdefault(table.name, set()).update(privileges)
                    if privileges != {"select"} and table.name not in written:
                        written.append(table.name)

    statements = [
        f"alter routine {routine.sql} set search_path = {path};"
        for routine in fired.values()
        if not routine.has_search_path and (path := _search_path_for(draft, routine.source))
    ]
    closed = draft.rows(CLOSED_ROUTINES, list(fired), [catalog.tables[name].sql for name in written])
    statements += [f"grant execute on routine {name} to mdm_owner;" for (name,) in closed]
    for name, privileges in used.items():
        if privileges == {"select"} and name in draft.contract.tables:
            continue
        statements += open_to_jobs(draft, catalog.tables[name], listed(sorted(privileges)))
        if "insert" in privileges:
            sequences = draft.rows(SEQUENCES, catalog.tables[name].sql)
            statements += [f"grant usage on sequence {sequence} to mdm_owner;" for (sequence,) in sequences]
    if statements:
        draft.propose(*statements, note="Jobs fire your triggers as mdm_owner, so that role gets what they use.")
    for routine in fired.values():
        _ask_about_settings(draft, routine)


def open_to_jobs(draft: Draft, table: Table, privileges: str) -> list[str]:
    """Return the grant and the policy that let our functions use a table."""
    statements = [f"grant {privileges} on {table.sql} to mdm_owner;"]
    has_policy = draft.rows("select from pg_policy where polrelid = %s::regclass and polname = 'mdm_jobs'", table.sql)
    if table.has_row_security and not has_policy:
        statements.append(f"create policy mdm_jobs on {table.sql} to mdm_owner using (true);")
    return statements


def _search_path_for(draft: Draft, source: str) -> str | None:
    """Return the path on which the unqualified names of a function's text are found, if it has any."""
    words = re.findall(r"(?<![\w.'])[a-z_]\w*", source.lower())
    schemas = [name for (name,) in draft.rows(SCHEMAS, words)]
    return listed([*schemas, "pg_temp"]) if schemas else None


def _ask_about_settings(draft: Draft, routine: Routine) -> None:
    """A job's session has none of the application's settings."""
    calls = SETTING.findall(routine.definition)
    names = sorted({name for name, _ in calls if not name.startswith("mdm.")})
    if not names:
        return
    note = f"Your triggers use {routine.sql}, which reads {listed(names)}. Jobs do not set that."
    if any(end == ")" for _, end in calls):
        optional = SETTING.sub(lambda call: call[0].replace(")", ", true)"), routine.definition).strip()
        draft.ask(f"{note} Let it fall back to a value of your choice, or they will fail.", f"{optional};")
    else:
        draft.propose(note=f"{note} They fail if a mandatory value is then NULL.")


def _with_callees(draft: Draft, routines: Iterable[Routine]) -> list[Routine]:
    found = list(routines)
    for caller in found:
        found += [
            routine
            for routine in draft.catalog.routines.values()
            if routine not in found and re.search(rf"\b{re.escape(routine.name)}\s*\(", caller.source, re.IGNORECASE)
        ]
    return found


def _privileges(source: str, table: Table) -> set[str]:
    if not _mentions(source, table.name):
        return set()
    name = rf"\s+(?:mdm\.)?{re.escape(table.name)}\b"
    found = {privilege for privilege, verb in PRIVILEGES.items() if re.search(verb + name, source, re.IGNORECASE)}
    if "insert" in found and re.search(r"\bdo\s+update\b", source, re.IGNORECASE):
        found.add("update")
    return found | {"select"}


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
        if _mentions(source, rename.old)
        and (rename.table is None or rename.table in fired_by or _mentions(source, rename.table))
    )


def _mentions(source: str, name: str) -> bool:
    return _word(name).search(source) is not None


def _word(name: str) -> re.Pattern[str]:
    """Match a name, but not a text constant that equals it."""
    return re.compile(rf"(?<![\w']){re.escape(name)}\b", re.IGNORECASE)
