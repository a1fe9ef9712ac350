"""Connects the platform's outbox and its webhook subscriptions."""

from dataclasses import replace
from typing import Final

from jobrunner.schema.plan.catalog import Column, Need, Table
from jobrunner.schema.plan.columns import CHECKS, add_labels, ask_for_time_zone
from jobrunner.schema.plan.draft import Draft, Part, Rename, dollar_quoted, listed, literal
from jobrunner.schema.plan.renames import candidates, find_table, match_columns, rename_key
from jobrunner.schema.plan.routines import open_to_jobs

OUTBOX: Final = "aa_outbox_event"
ENDPOINTS: Final = "aa_webhook_endpoint"
STATUSES: Final = ("pending", "dispatched", "failed")
CONTENT: Final = (Need("event_type", "text"), Need("payload", "jsonb"))
# A NULL that our outbox refuses would fail the platform's own insert.
FOR_NULL: Final = frozendict(event_type="''", object_type="'entity'", payload="'{}'")
STATE: Final = frozendict(
    enabled="boolean not null default true", failures="int not null default 0", paused_until="timestamptz"
)
BASE64_SECRET: Final = (
    "case when starts_with({0}, 'whsec_') then {0}\n"
    "    else 'whsec_' || translate(encode(convert_to({0}, 'UTF8'), 'base64'), chr(10), '') end"
)


def set_outbox_aside(draft: Draft) -> None:
    """Free the name of an outbox that does not fit the contract, and note which table is to feed ours."""
    table = draft.table(OUTBOX)
    needs = draft.contract.needs(OUTBOX).values()
    if table is None:
        found = [each for each in draft.other_tables() if _is_outbox(each)]
        draft.outbox = found[0].name if len(found) == 1 and OUTBOX not in draft.catalog.tables else None
    elif all(need.name in table.columns and need.accepts(table.columns[need.name]) for need in needs):
        draft.propose(note=f"Our retention deletes the dispatched events of {OUTBOX}.")
        _ask_about_event_time(draft, table)
    else:
        for name in filter(draft.table, (OUTBOX, "aa_webhook_delivery")):
            aside = name.replace("aa_", "platform_", 1)
            note = f"Table {name} becomes {aside}, and we create our own. Your code must use the new name."
            if draft.rename(f"alter table mdm.{name} rename to {aside};", Rename(name, aside), note) and name == OUTBOX:
                draft.outbox = aside
    rename_key(draft, draft.outbox or "")


def feed_outbox(draft: Draft) -> None:
    """Let the platform's outbox feed ours."""
    table = draft.table(draft.outbox or "")
    if table is None:
        return
    for name in ("id", "tenant_id"):
        if name not in table.columns:
            draft.ask(f"Each event of {table.name} needs its {name}. Rename your column, or add and fill one.")
    if "tenant_id" in table.columns and table.columns["tenant_id"].references is None:
        draft.ask(f"{table.name} will refuse a pending event whose tenant is not in aa_tenant. Write NULL for none.")
    _prepare_status(draft, table)
    _ask_about_event_time(draft, table)
    values = _event_values(table)
    call = f"perform mdm.feed_outbox({literal(table.sql)}, {dollar_quoted(listed(values))});"
    note = f"We post the pending events of {table.name}, old ones too, with this type, object type, ID and payload: "
    if any(value.startswith("<") for value in values):
        draft.ask(f"{note}{listed(values)}. Name the missing columns.", call, part=Part.CONNECT)
    else:
        draft.propose(call, note=f"{note}{listed(values)}.", part=Part.CONNECT)


def connect_endpoints(draft: Draft) -> None:
    """Show the platform's subscriptions as our endpoints. A view can also convert their secrets."""
    if draft.table(ENDPOINTS):
        draft.propose(note=f"Each secret in {ENDPOINTS} must be whsec_ and a key in base64, or its deliveries fail.")
    table = find_table(draft, ENDPOINTS)
    if table is None:
        return
    needs = draft.contract.needs(ENDPOINTS)
    found = match_columns(table, needs) | table.columns
    if key := _only([column for column in table.columns.values() if column.is_key and needs["id"].accepts(column)]):
        found["id"] = table.columns.get("id", key)
    for need in needs.values():
        if need.name not in found and not need.is_ours and (column := _only(candidates(table, need, needs))):
            found[need.name] = column
    additions = {name: kind for name, kind in STATE.items() if name not in found}
    values = {name: found[name].sql if name in found else name if name in additions else f"<{name}>" for name in needs}
    if "event_types" not in found:
        values["event_types"] = "null::text[]"
    if "secret" in found and found["secret"].family == "S":
        values["secret"] = BASE64_SECRET.format(values["secret"])
    columns = ",\n  ".join(name if value == name else f"{value} as {name}" for name, value in values.items())
    is_live = "\nwhere deleted_at is null" if "deleted_at" in table.columns else ""
    updated = listed(values[name] for name in draft.contract.values(ENDPOINTS, "update"))
    draft.propose(
        *(f"alter table {table.sql} add column {name} {kind};" for name, kind in additions.items()),
        f"create view mdm.{ENDPOINTS} with (security_invoker) as\nselect {columns}\nfrom {table.sql}{is_live};",
        *open_to_jobs(draft, table, f"select, update ({updated})"),
        note=f"We post to the endpoints in {table.name}, sign with their secrets, which must not be encrypted, and"
        f" switch off {values['enabled']} for one that is gone.",
    )


def _ask_about_event_time(draft: Draft, table: Table) -> None:
    """Consumers order an object's events by this time."""
    column = table.columns.get("created_at")
    if column and column.type.endswith("without time zone"):
        ask_for_time_zone(draft, table, column)
    if column and column.family == "D" and column.default and "clock_timestamp()" not in column.default:
        draft.ask(
            f"Consumers keep the event with the latest {table.name}.created_at, but a later edit can have an earlier"
            " now(). Use this default, unless your code relies on equal times within a transaction.",
            f"alter table {table.sql} alter created_at set default clock_timestamp();",
        )


def _prepare_status(draft: Draft, table: Table) -> None:
    """Let new events be pending, and let a dispatch record its result."""
    status, alter = table.columns.get("status"), f"alter table {table.sql}"
    to_pending = f"{alter} alter status set default 'pending';"
    question = f"We post the events of {table.name} whose status is pending"
    if status is None:
        draft.ask(
            f"{question}. Rename your column, or add one, in which the events so far count as dispatched.",
            f"{alter} add column status text not null default 'dispatched';",
            to_pending,
        )
        return
    add_labels(draft, status.type, list(STATUSES))
    for drop, check in draft.rows(CHECKS, table.sql, "status"):
        if not all(literal(label) in check for label in STATUSES):
            condition = check.removeprefix("CHECK ").removesuffix(" NOT VALID")
            draft.propose(
                drop,
                f"{alter} add check ({condition} or status in ({listed(map(literal, STATUSES))})) not valid;",
                note=f"{table.name}.status also allows these values, which your code must expect: {listed(STATUSES)}.",
            )
    if status.default and not status.default.startswith("'pending'"):
        draft.ask(f"{question}, but yours start as {status.default}. Change the default, or your code.", to_pending)


def _is_outbox(table: Table) -> bool:
    status = table.columns.get("status")
    return status is not None and set(STATUSES[:2]) <= set(status.labels) and "tenant_id" in table.columns


def _event_values(table: Table) -> list[str]:
    """Return the event's type, object type, object ID and payload. The object is optional."""
    columns = {
        name: column
        for name, column in table.columns.items()
        if name not in ("id", "tenant_id", "status") and column.references != "aa_principal"
    }
    # Two columns such as aggregate_type and aggregate_id name the object.
    stems = [name.removesuffix("_type") for name in columns if name.endswith("_type") and name != "event_type"]
    stems = [stem for stem in stems if f"{stem}_id" in columns]
    found = {f"object_{end}": columns.pop(f"{stems[0]}_{end}") for end in ("type", "id") if len(stems) == 1}
    found |= match_columns(replace(table, columns=columns), {need.name: need for need in CONTENT}) | columns
    others = [column for column in columns.values() if column is not found.get("event_type")]
    ids = [column for column in others if column.name.endswith("_id") and column.family == "uuid"]
    guesses = {
        "event_type": ([], "<event_type>"),
        "object_type": ([each for each in others if each.name.endswith("_type")], "'entity'"),
        "object_id": ([each for each in ids if each.references] or ids, "null::text"),
        "payload": ([each for each in others if each.family == "json"], "<payload>"),
    }
    values = []
    for name, (possible, otherwise) in guesses.items():
        column = found.get(name) or _only(possible)
        if column and not column.is_not_null and name in FOR_NULL:
            values.append(f"coalesce({column.sql}{'' if name == 'payload' else '::text'}, {FOR_NULL[name]})")
        else:
            values.append(column.sql if column else otherwise)
    return values


def _only(columns: list[Column]) -> Column | None:
    return columns[0] if len(columns) == 1 else None
