"""Values for the mandatory columns that our inserts do not fill, and the principals that the audit log names."""

from typing import Final

from jobrunner.db.plan.catalog import Column, Table
from jobrunner.db.plan.draft import Draft, dollar_quoted, listed, literal

PRINCIPALS: Final = "aa_principal"
IMPORTS: Final = "aa_import"
ACTING_PRINCIPAL: Final = "mdm.acting_principal()"
RUNNER: Final = "runner"
NEUTRAL: Final = frozendict({"D": "now()", "B": "false", "json": "'{}'", "A": "'{}'"})
MACHINE: Final = "service_account"  # the specification's type of principal for a worker


def fill_column(draft: Draft, table: Table, column: Column) -> None:
    """Let inserts that leave out a mandatory column succeed."""
    where, alter = f"{table.name}.{column.name}", f"alter table {table.sql} alter {column.sql}"
    if column.references == PRINCIPALS:
        _default_to_acting_principal(draft, table, column)
    elif column.name == "id" and column.family == "uuid":
        draft.propose(f"{alter} set default gen_random_uuid();")
    elif column.name == "tenant_id" and (tenant := _parents_tenant(draft, table, "new")):
        note = f"{where} is copied from the parent row if an insert omits it."
        draft.propose(*_fill_by_trigger(draft, table, column.name, tenant), note=note)
    elif column.family == "S" and table.name == "ddm_entity":
        note = f"An imported entity gets its key as {column.name}."
        draft.propose(*_fill_by_trigger(draft, table, column.name, "new.entity_key"), note=note)
    elif column.family in NEUTRAL:
        value = NEUTRAL[column.family]
        draft.propose(f"{alter} set default {value};", note=f"{where} gets the default {value}, for our inserts.")
    elif column.labels or column.family == "N":
        note = f"Which value shall {where} have in the rows that we insert?"
        draft.ask(note, *(f"{alter} set default {literal(value)};" for value in column.labels or ["1"]))
    else:
        allow_null(draft, table, column)


def derive_tenants(draft: Draft) -> None:
    """Add tenant_id to each table whose rows belong to a tenant only through their parent."""
    for name in draft.contract.tables:
        table = draft.table(name)
        if table is None or "tenant_id" in table.columns or "tenant_id" not in draft.contract.needs(name):
            continue
        if tenant := _parents_tenant(draft, table, "new"):
            # They would take the copy for an edit of each row.
            triggers = [draft.quoted(each.name) for each in draft.catalog.triggers if each.table == name]
            draft.propose(
                f"alter table {table.sql} add column tenant_id uuid;",
                *(f"alter table {table.sql} disable trigger {trigger};" for trigger in triggers),
                f"update {table.sql} t set tenant_id = {_parents_tenant(draft, table, 't')};",
                *(f"alter table {table.sql} enable trigger {trigger};" for trigger in triggers),
                *_fill_by_trigger(draft, table, "tenant_id", tenant),
                f"alter table {table.sql} alter tenant_id set not null;",
                note=f"{name} gets the column tenant_id, which is copied from the parent row.",
            )


def allow_null(draft: Draft, table: Table, column: Column) -> None:
    """Take the rule away that a column has a value."""
    note = f"{table.name}.{column.name} may now be NULL, as it is in rows that we write. Your code must expect that."
    draft.propose(f"alter table {table.sql} alter {column.sql} drop not null;", note=note)


def replace_session_defaults(draft: Draft) -> None:
    """A default that takes the author from the application's session has no value in a job."""
    for name in draft.contract.tables:
        table, filled = draft.table(name), draft.contract.values(name, "insert")
        if table is None or not filled:
            continue
        for column in table.referring_to(PRINCIPALS):
            is_theirs = column.default not in (None, ACTING_PRINCIPAL) and column.name not in filled
            if is_theirs and draft.value(f"select {column.default}") is None:
                _default_to_acting_principal(draft, table, column)


def add_principals(draft: Draft) -> None:
    """Add the principal for logins without one, and that of the runners."""
    table = draft.catalog.tables.get(PRINCIPALS)
    if table is None or "name" not in table.columns:
        return
    mandatory = [column for column in table.columns.values() if column.is_mandatory]
    mandatory = [column for column in mandatory if column.name not in ("name", "role_name")]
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
    if not statements:
        return
    if table.forces_row_security:
        statements.insert(0, f"alter table {table.sql} no force row level security;")
        statements.append(f"alter table {table.sql} force row level security;")
    note = 'The audit log names two new principals: "job runner", and "unknown" for logins without a principal.'
    if mandatory:
        note += f" Check their {listed(column.name for column in mandatory)}."
    draft.propose(*statements, note=note)


def _value_for(column: Column, name: str) -> str:
    if column.labels:
        return literal(MACHINE if MACHINE in column.labels else column.labels[0])
    if column.family == "S":
        return literal(MACHINE if column.name.endswith(("type", "kind")) else name)
    if column.family == "uuid" and column.references is None:
        return "gen_random_uuid()"
    return NEUTRAL.get(column.family, f"<{column.name}>")


def _default_to_acting_principal(draft: Draft, table: Table, column: Column) -> None:
    if ACTING_PRINCIPAL not in draft.catalog.routines:
        _create_acting_principal(draft)
    value = f"coalesce({column.default}, {ACTING_PRINCIPAL})" if column.default else ACTING_PRINCIPAL
    who = "the import's uploader" if table.name == "ddm_entity" and _uploader(draft) else "the login's principal"
    draft.propose(
        f"alter table {table.sql} alter {column.sql} set default {value};",
        note=f'{table.name}.{column.name} defaults to {who}, or else to "unknown", also if your own code omits it.',
    )


def _uploader(draft: Draft) -> Column | None:
    imports = draft.table(IMPORTS)
    authors = imports.referring_to(PRINCIPALS) if imports else []
    return max(authors, key=lambda column: column.is_not_null, default=None)


def _create_acting_principal(draft: Draft) -> None:
    principals = draft.catalog.tables[PRINCIPALS]
    sources = [
        f"(select id from {principals.sql} where {condition} limit 1)"
        for condition in ("role_name = session_user", "name = 'unknown'")
    ]
    if uploader := _uploader(draft):
        # Any session can set mdm.import_id, so only a runner is believed.
        sources.insert(
            0,
            f"(select {uploader.sql} from mdm.{IMPORTS}\n"
            "      where id = nullif(current_setting('mdm.import_id', true), '')::uuid\n"
            "        and pg_has_role(session_user, to_regrole('mdm_worker'), 'member'))",
        )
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


def _fill_by_trigger(draft: Draft, table: Table, name: str, value: str) -> tuple[str, str]:
    """Triggers fire in the order of their names, so the platform's own will see the value."""
    function, column = draft.quoted(f"fill_{table.name}_{name}"), draft.quoted(name)
    body = f"\nbegin\n  new.{column} := coalesce(new.{column}, {value});\n  return new;\nend\n"
    return (
        f"create function mdm.{function}() returns trigger language plpgsql as {dollar_quoted(body)};",
        f"create trigger {draft.quoted(f'_fill_{name}')} before insert on {table.sql}\n"
        f"for each row execute function mdm.{function}();",
    )
