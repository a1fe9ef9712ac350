"""Finds, for `doctor`, what would fail a platform's own writes: our triggers, the outbox's feed, or an enqueue.

A trigger's function names columns only in its source, so PostgreSQL lets a migration rename or drop them. The contract
does not show that either if the trigger is on a table behind a view.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import psycopg

from jobrunner.db.call import first_line
from jobrunner.db.reconnect import TIMEOUTS
from jobrunner.schema.queries import bookkeeping, platform_writes
from jobrunner.schema.queries.copies import losses
from jobrunner.schema.queries.platform_writes import Trigger, columns
from jobrunner.schema.session import Connection


@dataclass(frozen=True, slots=True)
class Needs:
    """What a trigger's function reads: columns of the trigger's table, and of one other table of schema mdm."""

    kind: str | None  # the kind that it enqueues
    columns: str
    other_table: str = ""
    other_columns: str = ""
    other_only_with: str | None = None  # it reads the other table only if its own has this column


NEEDS: Final = frozendict(
    enqueue_bulk_import=Needs("bulk_import", "id tenant_id entity_type_id status", "ddm_entity_type", "id"),
    enqueue_outbox_dispatch=Needs("outbox_dispatch", ""),
    enqueue_virus_scan=Needs(
        "virus_scan", "id tenant_id storage_key size_bytes virus_scan_status virus_scan_result scanned_at"
    ),
    enqueue_index_sync=Needs(
        "index_sync",
        "entity_type_id attribute_key searchable sortable data_type",
        "ddm_entity",
        "id tenant_id entity_type_id",
    ),
    enqueue_gin_backfill=Needs(
        "gin_backfill",
        "id type_key is_external_source_target",
        "ddm_entity_type_attribute",
        "entity_type_id attribute_key searchable sortable",
        other_only_with="deleted_at",
    ),
    check_webhook_endpoint=Needs(None, "url headers max_concurrency"),
    _forget_virus_scan=Needs(None, "storage_key size_bytes virus_scan_status virus_scan_result scanned_at"),
    _set_search_vector=Needs(
        None,
        "attributes entity_type_id entity_key search_vector",
        "ddm_entity_type_attribute",
        "entity_type_id attribute_key searchable",
    ),
)
UNDO: Final = "undo the change, or see docs/reference/platform-contract.md"


def triggered_kinds(conn: Connection) -> set[str]:
    """Return the kinds that our triggers enqueue on the platform's own tables."""
    needs = [NEEDS[each.function] for each in _triggers(conn) if each.function in NEEDS and not each.is_on_stand_in]
    return {each.kind for each in needs if each.kind}


def find_failing_writes(conn: Connection) -> Iterator[tuple[str, str]]:
    """Yield each problem with its remedy. Nothing that this writes is committed."""
    triggers = _triggers(conn)
    for trigger in triggers:
        if trigger.function in NEEDS and (missing := _missing_columns(conn, trigger)):
            names = ", ".join(missing)
            yield f"writes to {trigger.table} fail, because trigger {trigger.name} reads the missing {names}", UNDO
    feed = next((each for each in triggers if each.function == "copy_fed_events"), None)
    if feed and platform_writes.has_outgrown_key(conn):
        yield (
            f"writes to {feed.table} fail once an id is too large for mdm.aa_outbox_event.platform_event_id",
            "stop the runners, and have the installer repeat mdm.feed_outbox, which rewrites our outbox:"
            " see docs/built-in-jobs/platform-tables.md#feed-the-outbox",
        )
    if platform_writes.has_lost_vector_function(conn):
        yield (
            "the registered function for search vectors was dropped, so writes to entities fail or get other vectors",
            "have the installer call mdm.set_search_vector_function:"
            " see docs/built-in-jobs/reindexing.md#use-your-own-search-vectors",
        )
    if error := _audit_error(conn):
        yield (
            f"enqueueing fails, because the audit log refuses our entries: {error}",
            "undo the change, or see docs/built-in-jobs/platform-recipes.md#mandatory-columns",
        )
    # Last, because a login that may not use the table's schema gets no further.
    if feed and (error := _feed_error(conn, feed)):
        yield (
            f"{feed.table} no longer fits its feed, so writing or dispatching its events fails: {error}",
            "undo the change, or have the installer call mdm.feed_outbox with the new names:"
            " see docs/built-in-jobs/platform-tables.md#feed-the-outbox",
        )


def _triggers(conn: Connection) -> list[Trigger]:
    return platform_writes.triggers(conn, losses(conn).owner)


def _missing_columns(conn: Connection, trigger: Trigger) -> list[str]:
    needs = NEEDS[trigger.function]
    wanted = set(needs.columns.split())
    if trigger.function == "_set_search_vector":
        wanted |= platform_writes.vector_columns(conn)
    own = columns(conn, trigger.table)
    missing = [f"{trigger.table}.{name}" for name in sorted(wanted - own)]
    if needs.other_table and (needs.other_only_with is None or needs.other_only_with in own):
        other = f"mdm.{needs.other_table}"
        missing += [f"{other}.{name}" for name in sorted(set(needs.other_columns.split()) - columns(conn, other))]
    return missing


def _feed_error(conn: Connection, feed: Trigger) -> str | None:
    try:
        bookkeeping.parse_feed(conn, feed.table, feed.arguments.rstrip(b"\0").decode(errors="replace"))
    except psycopg.errors.InsufficientPrivilege:
        raise
    except (psycopg.ProgrammingError, psycopg.DataError) as error:
        return first_line(error)
    return None


def _audit_error(conn: Connection) -> str | None:
    """Look for mandatory columns behind a view. A login that can act as our owner also tries an entry."""
    if hidden := platform_writes.hidden_audit_columns(conn):
        return f"nothing fills the mandatory {', '.join(hidden)}"
    owner = losses(conn).owner
    if not platform_writes.may_write_as(conn, owner):
        return None
    try:
        platform_writes.try_audit_entry(conn, owner)
    except psycopg.Error as error:
        if conn.closed or isinstance(error, TIMEOUTS):
            raise
        # Our own refusals are those of the checks `policies` and `isolation`.
        return None if str(error.sqlstate).startswith("MJ") else first_line(error)
    return None
