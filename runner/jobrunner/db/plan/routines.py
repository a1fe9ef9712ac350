"""Keeps the platform's own functions and triggers working: after our renames, and when a job fires them."""

import re
from collections.abc import Iterable
from typing import Final

from jobrunner.db.plan.catalog import Routine, Table
from jobrunner.db.plan.draft import Draft, Rename, listed

PRIVILEGES: Final = frozendict({"insert": r"insert\s+into", "update": "update", "delete": r"delete\s+from"})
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
    """Redefine the functions whose text has an old name. PostgreSQL itself updates views, indexes and policies."""
    renames = sorted(draft.renames, key=lambda rename: rename.table is not None)
    for routine in list(draft.catalog.routines.values()):
        fired_by = {trigger.table for trigger in draft.catalog.triggers if trigger.routine == routine.sql}
        source = routine.source
        for rename in renames:
            source = _renamed(source, rename, fired_by)
        doubts = [
            f"{rename.table}.{rename.old}"
            for rename in renames
            if rename.table
            and (rename.table in fired_by or _mentions(source, rename.table))
            and _mentions(source, rename.old)
        ]
        doubt = f" It may still use the old name of {listed(doubts)}: check it." if doubts else ""
        if source != routine.source or doubts:
            definition = routine.definition.replace(routine.source, source).strip()
            draft.propose(f"{definition};", note=f"Your function {routine.sql} is redefined for the new names.{doubt}")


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
        if not routine.has_search_path and (path := search_path_for(draft, routine.source))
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


def search_path_for(draft: Draft, source: str) -> str | None:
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
    if rename.table is None:
        return _word(rename.old).sub(rename.new, source)
    old, table = re.escape(rename.old), rf"\b{re.escape(rename.table)}\b"
    aliases = [rename.table, *re.findall(rf"{table}\s+(?:as\s+)?(\w+)", source, re.IGNORECASE)]
    if fired_by == {rename.table}:
        aliases += ["new", "old"]
    source = re.sub(rf"(?i)\b({'|'.join(aliases)})\.{old}\b", rf"\1.{rename.new}", source)
    column_list = rf"(?i)insert\s+into\s+(?:mdm\.)?{table}\s*\([^()]*\)"
    return re.sub(column_list, lambda found: _word(rename.old).sub(rename.new, found[0]), source)


def _mentions(source: str, name: str) -> bool:
    return _word(name).search(source) is not None


def _word(name: str) -> re.Pattern[str]:
    """Match a name, but not a text constant that equals it."""
    return re.compile(rf"(?<![\w']){re.escape(name)}\b", re.IGNORECASE)
