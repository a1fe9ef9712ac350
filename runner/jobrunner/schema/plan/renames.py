"""Finds the platform's names for the tables and columns of the contract."""

from collections.abc import Iterable, Mapping
from enum import IntEnum, auto
from typing import Final

from jobrunner.schema.plan.catalog import Column, Need, Table
from jobrunner.schema.plan.draft import Draft, Rename

# The outbox is set aside, the endpoints get a view, and only the reader knows which list blocks mail.
NEVER_RENAMED: Final = ("aa_outbox_event", "aa_webhook_endpoint", "aa_webhook_delivery", "aa_email_suppression")
# We only append to these, so a new column hides nothing that the platform keeps in another.
LOGS: Final = ("aa_audit_log", "aa_email_log")
COMMON_COLUMNS: Final = ("id", "tenant_id")
TELLING_COLUMNS: Final = 4  # fewer needed columns than these do not identify a table


class Evidence(IntEnum):
    """Why a column may be the one that we need, the strongest reason first."""

    FOREIGN_KEY_OR_TYPE = auto()
    UNIQUE = auto()
    MANDATORY = auto()
    NAMED_LIKE_THE_ENTITY_KEY = auto()
    CONTAINS_THE_NAME = auto()


def rename_key(draft: Draft, name: str) -> None:
    """Call a table's primary key `id`, unless another column has that name."""
    table = draft.table(name)
    if table is None or "id" in table.columns:
        return
    for column in table.columns.values():
        if column.is_key and column.references is None:
            _rename_column(draft, table, column, "id")


def rename_tables(draft: Draft) -> None:
    """Give our name to each table that can only be a missing table of the contract."""
    for name in draft.contract.tables:
        if name not in NEVER_RENAMED and (table := find_table(draft, name)):
            draft.rename(
                f"alter table {table.sql} rename to {name};",
                Rename(table.name, name),
                f"Table {table.name} becomes {name}. Your code must use the new name.",
            )


def rename_columns(draft: Draft) -> None:
    """Give our name to each column that can only be a missing column of the contract."""
    entity_key = None
    for name in draft.contract.tables:
        table = draft.table(name)
        if table is None or name == "aa_outbox_event":
            continue
        needs = draft.contract.needs(name)
        if "id" in needs and any(column.is_key and needs["id"].accepts(column) for column in table.columns.values()):
            rename_key(draft, name)
            table = draft.catalog.tables[name]
        matched = match_columns(table, needs, entity_key)
        known = [*needs, *(column.name for column in matched.values())]
        for need in needs.values():
            is_left = not (need.is_ours or need.name in table.columns or need.name in matched)
            if is_left and _needs_a_choice(table, candidates(table, need, known)):
                draft.ambiguous.add((name, need.name))
        for new, column in matched.items():
            if new == "entity_key":
                entity_key = column.name
            _rename_column(draft, table, column, new)


def find_table(draft: Draft, name: str) -> Table | None:
    """Return the only table of the platform that has the structure of the missing table `name`."""
    if name in draft.catalog.tables:
        return None
    contract, others = draft.contract, draft.other_tables()
    needs = [need for need in contract.needs(name).values() if not need.is_ours and need.name not in COMMON_COLUMNS]
    parents_of_children = {
        column.references
        for child in draft.catalog.tables.values()
        if name in contract.values(child.name, "references")
        for column in child.columns.values()
    }
    parents = [parent for parent in contract.values(name, "references") if parent != "aa_tenant"]
    enums = {need.type for need in needs if need.type.startswith("mdm.")}

    def lies_between(table: Table) -> bool:
        return bool(parents) and table.name in parents_of_children and all(map(table.referring_to, parents))

    def has_most_columns(table: Table) -> bool:
        found = [need for need in needs if any(_contains(column, need) for column in candidates(table, need, {}))]
        return len(needs) >= TELLING_COLUMNS and 2 * len(found) >= len(needs)

    for matches in (
        [each for each in others if lies_between(each)],
        [each for each in others if any(column.type in enums for column in each.columns.values())],
        [each for each in others if has_most_columns(each)],
    ):
        if len(matches) == 1:
            return matches[0]
    return None


def match_columns(table: Table, needs: Mapping[str, Need], entity_key: str | None = None) -> dict[str, Column]:
    """Return the platform's column for each missing one that has a single best candidate."""
    scores = {
        (need.name, column.name): (evidence, *_difference(need, column))
        for need in needs.values()
        if need.name not in table.columns
        for column in candidates(table, need, needs)
        if (evidence := _evidence(need, column, entity_key))
    }
    matched: dict[str, Column] = {}
    while scores:
        need, column = best = min(scores, key=scores.__getitem__)
        rivals = [pair for pair in scores if scores[pair] == scores[best] and (pair[0] == need or pair[1] == column)]
        if rivals == [best]:
            matched[need] = table.columns[column]
        settled = {pair[0] for pair in rivals}
        scores = {
            pair: score
            for pair, score in scores.items()
            if pair[0] not in settled and (need not in matched or pair[1] != column)
        }
    return {name: matched[name] for name in needs if name in matched}


def candidates(table: Table, need: Need, known: Iterable[str]) -> list[Column]:
    """Return the columns of the right type that have no other meaning."""
    taken = {*known, *COMMON_COLUMNS, "deleted_at"}
    return [
        column
        for column in table.columns.values()
        if column.name not in taken
        and need.accepts(column)
        and not (column.is_key and not column.is_mandatory)  # a generated key holds no other data
        and (column.references is None or _refers_to_the_named_table(need, column))
    ]


def _rename_column(draft: Draft, table: Table, column: Column, new: str) -> None:
    draft.rename(
        f"alter table {table.sql} rename {column.sql} to {new};",
        Rename(column.name, new, table.name),
        f"Column {table.name}.{column.name} becomes {new}. Your code must use the new name.",
    )


def _needs_a_choice(table: Table, columns: list[Column]) -> bool:
    """Return whether the platform may well keep a missing column's data in one of these."""
    if table.name in LOGS:
        return sum(column.is_mandatory for column in columns) > 1
    return any(column.family in ("S", "N", "json") for column in columns)


def _evidence(need: Need, column: Column, entity_key: str | None) -> Evidence | None:
    if column.type == need.type and (column.labels or need.type == "tsvector"):
        return Evidence.FOREIGN_KEY_OR_TYPE
    if need.is_ours:
        return None
    reasons = {
        Evidence.FOREIGN_KEY_OR_TYPE: column.references is not None,
        Evidence.UNIQUE: column.is_in_unique_index,
        Evidence.MANDATORY: column.is_mandatory,
        Evidence.NAMED_LIKE_THE_ENTITY_KEY: need.name == "entity_key" and column.name == entity_key,
        Evidence.CONTAINS_THE_NAME: _contains(column, need),
    }
    # Most columns are texts, so only its name tells that one is a status.
    if need.type.startswith("mdm.") and not column.labels and not _contains(column, need):
        return None
    return next((reason for reason, holds in reasons.items() if holds), None)


def _refers_to_the_named_table(need: Need, column: Column) -> bool:
    """Return whether a key such as entity_type_id leads to a table such as ddm_entity_type."""
    return need.name.endswith("_id") and str(column.references).endswith("_" + need.name.split("_")[-2])


def _contains(column: Column, need: Need) -> bool:
    return _words(need.name) <= _words(column.name)


def _difference(need: Need, column: Column) -> tuple[int, bool]:
    """Break a tie by the words that the names share, and then by whether both or neither are IDs."""
    return -len(_words(need.name) & _words(column.name)), need.name.endswith("_id") != column.name.endswith("_id")


def _words(name: str) -> set[str]:
    return set(name.split("_"))
