"""Statements for enums and columns that are missing, or have another type."""

import re
from typing import Final

from jobrunner.schema.plan.catalog import Column, Need, Table
from jobrunner.schema.plan.draft import Draft, Part, Rename, dollar_quoted, listed, literal
from jobrunner.schema.plan.renames import candidates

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
ADD_LABELS: Final = (
    "do $labels$ declare l text; begin foreach l in array array_remove({}, null) loop"
    " execute format('alter type {} add value if not exists %L', l); end loop; end $labels$;"
)
# Without its constants, casts and brackets, a check that lists the values is CHECKstatus=ANYARRAY.
DECORATION: Final = re.compile(r"'(?:[^']|'')*'|::[a-z ]+|[][(), ]")


def add_labels(draft: Draft, enum: str, labels: list[str], *, new_name: str | None = None) -> None:
    """Add the labels that an enum lacks."""
    present = {row[0] for row in draft.rows("select enumlabel from pg_enum where enumtypid = to_regtype(%s)", enum)}
    if present and (missing := [label for label in labels if label not in present]):
        draft.propose(
            *(f"alter type {enum} add value if not exists {literal(label)};" for label in missing),
            note=f"{new_name or enum} gets new labels, which your code must expect: {listed(missing)}.",
            part=Part.LABELS,
        )


def add_column(draft: Draft, table: Table, need: Need, cure: list[str]) -> None:
    """Add a column for which no rename was found, or ask which one it is."""
    type_name = need.type.split("|")[0].replace("any", "bigint generated always as identity")
    default = DEFAULTS.get(f"{need.name} {need.type}") or DEFAULTS.get(need.type, "")
    statement = cure[-1] if cure else f"alter table {table.sql} add column {need.name} {type_name}{default};"
    _create_enum(draft, need.type, [])
    found = candidates(table, need, draft.contract.needs(table.name))
    if (table.name, need.name) in draft.ambiguous:
        renames = (f"alter table {table.sql} rename {column.sql} to {need.name};" for column in found)
        note = f"Which column of {table.name} is our {need.name}? Rename it, also in your code, or add a new one."
        draft.ask(note, *renames, statement)
        draft.rehearse(statement)
        return
    written = [*draft.contract.values(table.name, "insert"), *draft.contract.values(table.name, "nullable"), "id"]
    is_written = need.is_ours or need.name in written
    note = "" if is_written else f"Jobs read the new column {table.name}.{need.name}, which your code should fill."
    # What jobs write is a count, or is missing until they have run.
    found = [column for column in found if not is_written or column.family == "N" or not column.is_not_null]
    if found and need.type != "name":
        note = note or f"Jobs write the new column {table.name}.{need.name}."
        note += f" If you keep that in {' or '.join(column.name for column in found)}, rename that instead."
    draft.propose(statement, note=note)


def change_type(draft: Draft, table: Table, need: Need) -> None:
    """Give a column the contract's type."""
    column, type_name = table.columns[need.name], need.type.split("|")[0]
    where = f"{table.name}.{need.name}"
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
        ask_for_time_zone(draft, table, column)
    else:
        draft.confirm(
            f"{where} changes from {column.type} to {type_name}. Check the code that reads or writes it.",
            f"alter table {table.sql} alter {column.sql} type {type_name} using {column.sql}::text::{type_name};",
        )


def ask_for_time_zone(draft: Draft, table: Table, column: Column) -> None:
    """Convert a time without a zone. USING does not apply to the default, which would take the session's zone."""
    alter = f"alter table {table.sql} alter {column.sql}"
    statements = [f"{alter} type timestamptz using {column.sql}::timestamp at time zone 'UTC';"]
    if column.default and not column.default.startswith("'"):
        statements.append(f"{alter} set default {'clock_timestamp' if 'clock_' in column.default else 'now'}();")
    draft.confirm(
        f"Is {table.name}.{column.name} stored in UTC? If not, correct the zone. Your code and triggers must now write"
        " times with a zone, such as now(), because any other is read in the session's zone.",
        *statements,
    )


def default_rows_to_pending(draft: Draft) -> None:
    """An import takes the staged rows whose status is pending."""
    table = draft.table("aa_import_row")
    if table and "status" in table.columns and not str(table.columns["status"].default).startswith("'pending'"):
        note = f"New rows of {table.name} get the status pending, also in your code, because imports take only those."
        draft.confirm(note, f"alter table {table.sql} alter status set default 'pending';")


def _convert_to_enum(draft: Draft, table: Table, column: Column, enum: str) -> None:
    checks = draft.rows(CHECKS, table.sql, column.name)
    indexes = draft.rows(PARTIAL_INDEXES, table.sql, column.name)
    lists = [check for _, check in checks if DECORATION.sub("", check) == f"CHECK{column.sql}=ANYARRAY"]
    default = _constants(column.default or "")[:1]
    own = list(dict.fromkeys([*column.labels, *_constants("".join(lists)), *default]))
    _create_enum(draft, enum, own)
    add_labels(draft, enum, own)
    where, alter = f"{table.name}.{column.name}", f"alter table {table.sql} alter {column.sql}"
    if not (column.labels or lists):
        note = f"Which values can {where} have, in your code and in production? Its enum refuses all others."
        draft.ask(note, ADD_LABELS.format("array[<labels>]", enum), part=Part.LABELS)
        # Only so that the rehearsal can convert this database's rows.
        draft.rehearse(ADD_LABELS.format(f"array(select distinct {column.sql}::text from {table.sql})", enum))
    # Variables, CASE and some drivers' parameters are texts, which could otherwise no longer be stored.
    casts = (f"create cast ({text} as {enum}) with inout as assignment;" for text in ("text", "varchar"))
    draft.confirm(
        f"{where} becomes the enum {enum}, and loses its checks. Your code and functions must cast it to compare it"
        f" with a text or to sort it as one, and expect our labels: {listed(draft.contract.labels()[enum])}.",
        *(cast for cast in casts if not draft.has_step(cast)),
        *(drop for drop, _ in checks + indexes),
        f"{alter} drop default;",
        f"{alter} type {enum} using {column.sql}::text::{enum};",
        *(f"{alter} set default {literal(label)};" for label in default),
        *(re.sub(r"::(?:text|character varying)\b", f"::{enum}", create) + ";" for _, create in indexes),
    )


def _create_enum(draft: Draft, name: str, own_labels: list[str]) -> None:
    if name.startswith("mdm.") and not draft.has_type(name):
        labels = listed(map(literal, dict.fromkeys([*own_labels, *draft.contract.labels()[name]])))
        create = f"create type {name} as enum ({labels}); alter type {name} owner to {draft.owner};"
        block = f" begin if to_regtype('{name}') is null then\n  {create}\nend if; end "
        draft.propose(f"do {dollar_quoted(block)};", part=Part.LABELS)


def _constants(expression: str) -> list[str]:
    return [text.replace("''", "'") for text in re.findall(r"'((?:[^']|'')+)'", expression)]
