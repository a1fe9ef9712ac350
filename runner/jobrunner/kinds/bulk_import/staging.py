"""Stages a file and enqueues its bulk_import."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from typing import Any
from uuid import UUID

import psycopg

from jobrunner.errors import BAD_ARGUMENT
from jobrunner.kinds.bulk_import import db
from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.files import Source, open_table
from jobrunner.kinds.bulk_import.options import ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.reader import Reader


@dataclass(frozen=True, slots=True)
class StagedImport:
    """A staged file: its row in mdm.aa_import, its job, and its number of data rows.

    `notes` lists each guess that changes values, such as the decimal mark, and counts the rows that are already
    known to be rejected. Show them to the user.
    """

    import_id: UUID
    job_id: int
    rows: int
    notes: tuple[str, ...] = ()


class UnknownTenant(ImportFileError):
    """The message does not list the known tenants, because an upload endpoint shows it to its users."""


class UnknownType(ImportFileError):
    """No entity type has this key."""


def import_file(
    connection: psycopg.Connection[Any],
    file: Source,
    *,
    tenant: UUID | str,
    entity_type: str,
    key: str,
    file_name: str | None = None,
    options: ReadOptions | None = None,
    merge: bool = False,
    exact_keys: bool = False,
) -> StagedImport:
    """Stage a CSV, TSV, xlsx or JSON file and enqueue its import, in the connection's transaction.

    Args:
        connection: A psycopg connection. You commit it, unless it is in autocommit mode.
        file: A path, or a binary file object such as an upload.
        tenant: The tenant's name or id.
        entity_type: The key of the entity type.
        key: The header of the column that identifies an entity.
        file_name: The name to record. The default is the name in the path.
        options: Settles what cannot be detected, such as the order of day and month.
        merge: Keep the attributes that the file has no column for. By default, a row replaces all attributes.
        exact_keys: Treat keys that differ in case, such as mW and MW, as different entities.

    Raises:
        ImportFileError: The file is unreadable, ambiguous or too large, or the tenant or type is unknown.
            Nothing was stored, and the transaction is still usable.

    Example:
        staged = import_file(connection, "cities.csv", tenant="Acme", entity_type="city", key="code")
    """
    with open_upload(
        connection, file, tenant, entity_type, key, options or ReadOptions(), merge=merge, exact_keys=exact_keys
    ) as upload:
        return upload.submit(file_name)


@dataclass(frozen=True, slots=True)
class Upload:
    """A checked file and its destination."""

    connection: psycopg.Connection[Any]
    tenant_id: UUID
    type_id: UUID
    file_name: str
    reader: Reader
    exact_keys: bool

    def submit(self, file_name: str | None = None) -> StagedImport:
        """Stage all rows and enqueue the job, atomically."""
        with self.connection.transaction():
            import_id = self._stage(file_name or self.file_name)
            job_id = db.submit_import(self.connection, import_id)
        return StagedImport(import_id, job_id, self.reader.rows, tuple(self.reader.notes))

    @contextmanager
    def dry_run(self) -> Iterator[UUID]:
        """Stage all rows, yield the id of the import, and roll everything back."""
        with self.connection.transaction(force_rollback=True):
            yield self._stage(self.file_name)

    def _stage(self, file_name: str) -> UUID:
        storable = file_name.replace("\x00", "").encode("utf-8", "replace").decode()
        import_id = db.stage_rows(self.connection, self.tenant_id, self.type_id, storable, self.reader.staging_rows())
        layout = asdict(self.reader.file_layout())
        if not layout["padded"]:
            del layout["padded"]  # so that 0.4.0 can still export the rejects
        db.configure_import(self.connection, import_id, layout, merge=self.reader.merge, exact_keys=self.exact_keys)
        return import_id


@contextmanager
def open_upload(
    connection: psycopg.Connection[Any],
    file: Source,
    tenant: UUID | str,
    entity_type: str,
    key: str,
    options: ReadOptions,
    *,
    merge: bool,
    exact_keys: bool,
) -> Iterator[Upload]:
    """Look up the destination and check the whole file, without writing anything. Raises ImportFileError."""
    # This query also opens the caller's transaction, so that later transaction() blocks are savepoints, not commits.
    found = db.find_type(connection, entity_type)
    if found is None:
        raise UnknownType(f"unknown entity type {entity_type!r}: use a type_key of mdm.ddm_entity_type")
    type_id, attributes = found
    try:
        with connection.transaction():
            tenant_id = db.find_tenant(connection, str(tenant))
    except psycopg.Error as error:
        if error.sqlstate != BAD_ARGUMENT:
            raise
        raise UnknownTenant(f"{error.diag.message_primary}: {error.diag.message_hint}") from None
    name = os.path.basename(file) if isinstance(file, str | os.PathLike) else ""
    matcher = ColumnMatcher(attributes, key, options)
    with open_table(file, matcher, options) as table:
        reader = Reader(table, matcher, options, merge=merge)
        has_exact_keys = exact_keys or bool((table.recorded or {}).get("exact_keys"))
        yield Upload(connection, tenant_id, type_id, name, reader, has_exact_keys)
