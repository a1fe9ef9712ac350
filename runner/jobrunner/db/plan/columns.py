"""Statements for enums and columns that are missing, or have another type."""

import re
from typing import Final

from jobrunner.db.plan.catalog import Column, Need, Table
from jobrunner.db.plan.draft import Draft, Part, Rename, listed, literal
from jobrunner.db.plan.renames import candidates

DEFAULTS: Final = frozendict(
    {
        "id uuid": " not null default gen_random_uuid()",
        "enabled boolean": " not null default true",
        "updated_at timestamptz": " default now()",
        "boolean": " not null default false",
    }
)
CHECKS: Final = """
    select format('alter table %%s drop constraint %%I;', k.conrelid::regclass, k.conname), pg_get_constraintdef(k.oid)
    from pg_constraint k
    join pg_attribute a on a.attrelid = k.conrelid and array[a.attnum] = k.conkey
    where k.conrelid = %s::regclass and a.attname = %s and k.contype = 'c'
    order by 1"""
PARTIAL_INDEXES: Final = """
    select format('drop index %%s;', i.indexrelid::regclass), pg_get_indexdef(i.indexrelid)
    from pg_index i
    where i.indrelid = %s::regclass and strpos(pg_get_expr(i.indpred, i.indrelid), %s) > 0
    order by 1"""


def add_labels(draft: Draft, enum: str, labels: list[str], *, new_name: str | None = None) -> None:
    """Add the labels that an enum lacks."""
    present = {row[0] for row in draft.rows("select enumlabel from pg_enum where enumtypid = to_regtype(%s)", enum)}
    if present and (missing := [label for label in labels if label not in present]):
        draft.propose(
            *(f"alter type {enum} add value if not exists {literal(label)};" for label in missing),
            note=f"{new_name or enum} gets new labels, which your code must expect: {listed(missing)}.",
            part=Part.LABELS,
        )


def add_column(draft: Draft, table: Table, need: Need) -> None:
    """Add a column for which no rename was found, or ask which one it is."""
    type_name = need.type.split("|")[0].replace("any", "bigint generated always as identity")
    default = DEFAULTS.get(f"{need.name} {need.type}") or DEFAULTS.get(need.type, "")
    create = _create_enum(draft, need.type, [])
    statement = f"alter table {table.sql} add column {need.name} {type_name}{default};"
    found = candidates(table, need, draft.contract.needs(table.name))
    if (table.name, need.name) in draft.ambiguous:
        if create:
            draft.propose(*create)
        renames = (f"alter table {table.sql} rename {column.sql} to {need.name};" for column in found)
        note = f"Which column of {table.name} is our {need.name}? Rename it, also in your code, or add a new one."
        draft.ask(note, *renames, statement)
        draft.rehearse(statement)
        return
    nullable = draft.contract.values(table.name, "nullable")
    is_written = need.name in draft.contract.values(table.name, "insert") + nullable + ["id"]
    note = "" if is_written else f"Jobs read the new column {table.name}.{need.name}, which your code should fill."
    if need.name in nullable:
        found = [column for column in found if column.default is None]
    if found:
        note = note or f"Jobs write the new column {table.name}.{need.name}."
        note += f" If you keep that in {' or '.join(column.name for column in found)}, rename that instead."
    draft.propose(*create, statement, note=note)


def change_type(draft: Draft, table: Table, need: Need) -> None:
    """Give a column the contract's type."""
    column, type_name = table.columns[need.name], need.type.split("|")[0]
    where, alter = f"{table.name}.{need.name}", f"alter table {table.sql} alter {column.sql}"
    labels = draft.contract.labels()
    is_own_enum = column.labels and column.type.startswith("mdm.") and column.type not in labels
    if type_name in labels and is_own_enum and not draft.has_type(type_name):
        add_labels(draft, column.type, labels[type_name], new_name=type_name)
        old, new = column.type.removeprefix("mdm."), type_name.removeprefix("mdm.")
        note = f"Type {old} becomes {new}. Your code must use the new name."
        draft.rename(f"alter type {column.type} rename to {new};", Rename(old, new), note)
    elif type_name in labels:
        _convert_to_enum(draft, table, column, type_name)
    elif need.is_ours and not need.accepts(column):
        aside = f"platform_{need.name}"
        note = f"Column {where} becomes {aside}, because jobs need that name for a {type_name}."
        statement = f"alter table {table.sql} rename {column.sql} to {aside};"
        draft.rename(statement, Rename(need.name, aside, table.name), note)
    elif column.family == "D":
        note = f"{where} becomes {type_name}. Correct the time zone if your code has not stored UTC."
        draft.propose(f"{alter} type {type_name} using {column.sql}::timestamp at time zone 'UTC';", note=note)
    else:
        note = f"{where} changes from {column.type} to {type_name}, also in the queries of your code."
        draft.propose(f"{alter} type {type_name} using {column.sql}::text::{type_name};", note=note)


def default_rows_to_pending(draft: Draft) -> None:
    """An import takes the staged rows whose status is pending."""
    table = draft.table("aa_import_row")
    if table and "status" in table.columns and not str(table.columns["status"].default).startswith("'pending'"):
        note = f"New rows of {table.name} get the status pending, because an import takes only those."
        draft.propose(f"alter table {table.sql} alter status set default 'pending';", note=note)


def explain_suppressions(draft: Draft) -> None:
    """A platform's list may keep the entries that it has lifted."""
    table = draft.table("aa_email_suppression")
    columns = table.columns.values() if table else ()
    if ends := [each.name for each in columns if each.family == "B" or (each.family == "D" and not each.is_not_null)]:
        note = f"Each row of aa_email_suppression blocks mail, whatever its {listed(ends)}. Delete those that you lift."
        draft.propose(note=note)


def _convert_to_enum(draft: Draft, table: Table, column: Column, enum: str) -> None:
    checks = draft.rows(CHECKS, table.sql, column.name)
    indexes = draft.rows(PARTIAL_INDEXES, table.sql, column.name)
    default = _constants(column.default or "")
    # All at once, because a transaction cannot use a label that it adds to the enum later.
    own = [
        label
        for name in draft.contract.tables
        for need in draft.contract.needs(name).values()
        if need.type == enum and (other := draft.table(name)) and need.name in other.columns
        for label in _labels_in_use(draft, other, other.columns[need.name])
    ]
    if draft.has_type(enum):
        add_labels(draft, enum, list(dict.fromkeys(own)))
    alter = f"alter table {table.sql} alter {column.sql}"
    draft.propose(
        *_create_enum(draft, enum, own),
        *(drop for drop, _ in checks + indexes),
        f"{alter} drop default;",
        f"{alter} type {enum} using {column.sql}::text::{enum};",
        *(f"{alter} set default {literal(label)};" for label in default[:1]),
        *(re.sub(r"::(?:text|character varying)\b", f"::{enum}", create) + ";" for _, create in indexes),
        note=f"{table.name}.{column.name} becomes the enum {enum}, with your labels and ours, which your code must"
        f" expect: {listed(draft.contract.labels()[enum])}.",
    )


def _labels_in_use(draft: Draft, table: Table, column: Column) -> list[str]:
    """Return the values that a column's type, checks, default and rows have."""
    expressions = [check for _, check in draft.rows(CHECKS, table.sql, column.name)] + [column.default or ""]
    stored = draft.value(f"select array_agg(distinct {column.sql}::text) from {table.sql}") or ()
    return [*column.labels, *(label for text in expressions for label in _constants(text)), *filter(None, stored)]


def _create_enum(draft: Draft, name: str, own_labels: list[str]) -> list[str]:
    if not name.startswith("mdm.") or draft.has_type(name):
        return []
    labels = dict.fromkeys([*own_labels, *draft.contract.labels()[name]])
    return [f"create type {name} as enum ({listed(map(literal, labels))});"]


def _constants(expression: str) -> list[str]:
    return [text.replace("''", "'") for text in re.findall(r"'((?:[^']|'')+)'", expression)]
