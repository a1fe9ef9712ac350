"""Values for the mandatory columns that our inserts do not fill, and the principals that the audit log names."""

from typing import Final

from jobrunner.schema.plan.catalog import Column, Table
from jobrunner.schema.plan.draft import Draft, Part, Step, dollar_quoted, listed, literal

PRINCIPALS: Final = "aa_principal"
ACTING_PRINCIPAL: Final = "mdm.acting_principal()"
UPLOADS: Final = ("aa_import", "aa_import_row")  # `jobrunner import` writes these as the application
IS_OUR_WRITE: Final = "current_user = 'mdm_owner'"
IS_LONG_TEXT: Final = "data_type::text in ('text', 'json')"
# Any session can set mdm.import_id, so only a runner is believed.
UPLOADER: Final = """(select {} from {}
      where id = nullif(current_setting('mdm.import_id', true), '')::uuid
        and pg_has_role(session_user, to_regrole('mdm_worker'), 'member'))"""
RUNNER: Final = "runner"
NEUTRAL: Final = frozendict({"D": "now()", "B": "false", "json": "'{}'", "A": "'{}'"})
MACHINE: Final = "service_account"  # the specification's type of principal for a worker


def fill_column(draft: Draft, table: Table, column: Column) -> None:
    """Let our inserts succeed although they leave out a mandatory column."""
    where = f"{table.name}.{column.name}"
    if column.name == "id" and column.family == "uuid":
        _set_default(draft, table, column, "gen_random_uuid()", "a random value")
    elif column.name == "tenant_id" and (tenant := _parents_tenant(draft, table, "new")):
        note = f"{where} is copied from the parent row if an insert omits it, also one of yours."
        draft.confirm(note, *_fill_by_trigger(draft, table, column.name, f"coalesce(new.tenant_id, {tenant})"))
    elif column.family == "S" and table.name == "ddm_entity":
        new, old = (f"{row}.attributes ->> {literal(column.name)}" for row in ("new", "old"))
        value = f"coalesce(nullif({new}, {old}), new.{column.sql}, new.entity_key)"
        note = (
            f"Imports copy an attribute called {column.name}, if the type has one, to {where}. Its default is the key."
        )
        draft.propose(*_fill_by_trigger(draft, table, column.name, value, "attributes", IS_OUR_WRITE), note=note)
    elif column.family in NEUTRAL:
        _set_default(draft, table, column, f"{NEUTRAL[column.family]}::{column.type}", NEUTRAL[column.family])
    elif column.labels or column.family == "N":
        note = f"Which value shall {where} have in the rows that we insert? It also applies if your code omits it."
        alter = f"alter table {table.sql} alter {column.sql}"
        draft.ask(note, *(f"{alter} set default {literal(value)};" for value in column.labels or ["1"]))
    else:
        allow_null(draft, table, column)


def keep_long_texts_savable(draft: Draft) -> None:
    """Build no B-tree for what is searchable today, unless the reader asks for it, and none for later long texts."""
    if draft.indexes:
        note = "These indexes keep jobs fast, but refuse keys, names and mail addresses over 2,700 bytes. Delete the"
        note += " index of a column that needs more."
        draft.steps.append(Step(Part.TABLES, draft.indexes, note, is_open=True, is_live=True))
    note = (
        "This file starts index builds for the flags sortable, searchable and is_external_source_target. An indexed"
        " attribute refuses values over 2,700 bytes, and a sortable number refuses text. Clear flags to avoid that."
    )
    table = draft.table("ddm_entity_type_attribute")
    if table is None or "full_text_only" in table.columns:
        return draft.ask(note)
    # USING fires no trigger. A generated column would be NULL in the platform's BEFORE triggers.
    fill = f"alter table {table.sql} alter full_text_only type boolean using"
    draft.propose(
        f"alter table {table.sql} add column full_text_only boolean default false;",
        f"{fill} searchable or {IS_LONG_TEXT};",
        *_fill_by_trigger(draft, table, "full_text_only", f"new.full_text_only or new.{IS_LONG_TEXT}", "data_type"),
        note="Attributes of the type text or json are full_text_only, so that searchable builds no index for them.",
    )
    note += " What is searchable today becomes full_text_only, which builds no index. To index it for filters, list the"
    return draft.ask(f"{note} types to skip, such as 'text', 'json'.", f"{fill} data_type::text in (<long_types>);")


def derive_tenants(draft: Draft) -> None:
    """Add tenant_id to each table whose rows belong to a tenant only through their parent."""
    for table in filter(None, map(draft.table, draft.contract.tables)):
        is_missing = "tenant_id" in draft.contract.needs(table.name).keys() - table.columns
        if is_missing and (tenant := _parents_tenant(draft, table, "new")):
            triggers = [draft.quoted(each.name) for each in draft.catalog.triggers if each.table == table.name]
            draft.confirm(
                f"{table.name} gets a mandatory tenant_id from its parent row, which each login that inserts must see.",
                f"alter table {table.sql} add column tenant_id uuid;",
                # They would take the copy for an edit of each row.
                *(f"alter table {table.sql} disable trigger {trigger};" for trigger in triggers),
                f"update {table.sql} t set tenant_id = {_parents_tenant(draft, table, 't')};",
                *(f"alter table {table.sql} enable trigger {trigger};" for trigger in triggers),
                *_fill_by_trigger(draft, table, "tenant_id", f"coalesce(new.tenant_id, {tenant})"),
                f"alter table {table.sql} alter tenant_id set not null;",
            )


def allow_null(draft: Draft, table: Table, column: Column) -> None:
    """Take the rule away that a column has a value."""
    note = f"{table.name}.{column.name} is NULL in some rows that we write. Your code must expect and may store that."
    draft.confirm(note, f"alter table {table.sql} alter {column.sql} drop not null;")


def fill_authors(draft: Draft) -> None:
    """Give our rows an author. A default that takes one from the application's session has no value in a job."""
    for table in filter(None, map(draft.table, draft.contract.tables)):
        filled = draft.contract.values(table.name, "insert")
        for column in table.referring_to(PRINCIPALS) if filled else ():
            if column.name not in filled and (column.is_not_null or (column.default and table.name not in UPLOADS)):
                _create_acting_principal(draft, draft.catalog.tables[PRINCIPALS], draft.table("aa_import"))
                _set_default(draft, table, column, ACTING_PRINCIPAL, "the uploader, the login's principal or unknown")


def past_policies(table: Table, *statements: str) -> list[str]:
    """Let statements of a table's owner reach all its rows."""
    alter = f"alter table {table.sql} {{}}force row level security;"
    return [alter.format("no "), *statements, alter.format("")] if table.forces_row_security else [*statements]


def add_principals(draft: Draft) -> None:
    """Add the principal for logins without one, and that of the runners."""
    table = draft.catalog.tables.get(PRINCIPALS)
    if table is None or "name" not in table.columns:
        return
    mandatory = [each for key, each in table.columns.items() if each.is_mandatory and key not in ("name", "role_name")]
    statements = []
    for name, login, exists in (
        ("unknown", "null", "name = 'unknown'"),
        ("job runner", literal(RUNNER), f"role_name = {literal(RUNNER)}"),
    ):
        is_present = f"select true from {table.sql} where {exists}"
        # After a recipe, the name may be a copy that we cannot write.
        if not ((table.is_view or table.columns["name"].is_generated) and draft.value(is_present)):
            values = {"name": literal(name), "role_name": login}
            values |= {column.sql: _value_for(column, name) for column in mandatory}
            statements.append(
                f"insert into {table.sql} ({listed(values)})\nselect {listed(values.values())}\n"
                f"where not exists ({is_present});"
            )
    note = 'The audit log names two new principals: "job runner", and "unknown" for logins without a principal.'
    if mandatory:
        note += f" Check their {listed(column.name for column in mandatory)}."
    if statements:
        draft.propose(*past_policies(table, *statements), note=note)


def _value_for(column: Column, name: str) -> str:
    if column.labels:
        return literal(MACHINE if MACHINE in column.labels else column.labels[0])
    if column.family == "S":
        return literal(MACHINE if column.name.endswith(("type", "kind")) else name)
    if column.family == "uuid" and column.references is None:
        return "gen_random_uuid()"
    return NEUTRAL.get(column.family, f"<{column.name}>")


def _set_default(draft: Draft, table: Table, column: Column, value: str, description: str) -> None:
    """Add a value for our inserts. The application's own keep their default, unless we cannot tell them apart."""
    is_shared = table.name in UPLOADS
    value = value if is_shared else f"case when {IS_OUR_WRITE} then {value} end"
    value = f"coalesce({column.default}, {value})" if column.default else value
    statement = f"alter table {table.sql} alter {column.sql} set default {value};"
    note = f"In the rows that we insert, {table.name}.{column.name} is {description}."
    if is_shared:
        draft.confirm(f"{note} That also holds if your own code omits it.", statement)
    else:
        draft.propose(statement, note=note)


def _create_acting_principal(draft: Draft, principals: Table, imports: Table | None) -> None:
    if ACTING_PRINCIPAL in draft.catalog.routines:
        return
    authors = imports.referring_to(PRINCIPALS) if imports else []
    uploader = max(authors, key=lambda column: column.is_not_null, default=None)
    conditions = ("role_name = session_user", "name = 'unknown'")
    sources = [UPLOADER.format(uploader.sql, imports.sql)] if imports and uploader else []
    sources += [f"(select id from {principals.sql} where {condition} limit 1)" for condition in conditions]
    # A forced policy would hide the rows from the function's owner, but not from a job.
    security = "invoker" if principals.forces_row_security else "definer"
    body = f"\nbegin\n  return coalesce(\n    {',\n    '.join(sources)});\nend\n"
    draft.propose(
        f"create function {ACTING_PRINCIPAL} returns uuid\n"
        f"language plpgsql stable security {security} set search_path = pg_catalog, pg_temp as {dollar_quoted(body)};",
        f"grant execute on function {ACTING_PRINCIPAL} to public;",
    )


def _parents_tenant(draft: Draft, table: Table, row: str) -> str | None:
    """Return an expression for the tenant of the row that a mandatory foreign key names."""
    for name in draft.contract.values(table.name, "references"):
        parent = draft.table(name)
        for key in table.referring_to(name):
            if key.is_not_null and parent and "tenant_id" in parent.columns:
                return f"(select p.tenant_id from {parent.sql} p where p.id = {row}.{key.sql})"
    return None


def _fill_by_trigger(draft: Draft, table: Table, name: str, value: str, source: str = "", when: str = "") -> list[str]:
    """Triggers fire in the order of their names, so the platform's own will see the value."""
    function, trigger = draft.quoted(f"fill_{table.name}_{name}"), draft.quoted(f"_fill_{name}")
    body = f"\nbegin\n  new.{draft.quoted(name)} := {value};\n  return new;\nend\n"
    return [
        f"create function mdm.{function}() returns trigger language plpgsql as {dollar_quoted(body)};",
        f"create trigger {trigger} before insert{source and f' or update of {source}'} on {table.sql}\n"
        f"for each row {when and f'when ({when}) '}execute function mdm.{function}();",
    ]
