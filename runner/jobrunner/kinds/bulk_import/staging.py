"""Stages a file and enqueues its bulk_import."""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from uuid import UUID

import psycopg

from jobrunner.errors import BAD_ARGUMENT
from jobrunner.kinds.bulk_import import db
from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.options import ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.reader import Reader, Source, open_reader


@dataclass(frozen=True, slots=True)
class StagedImport:
    """A staged file: its row in mdm.aa_import, its job, and its number of data rows."""

    import_id: UUID
    job_id: int
    rows: int


def import_file(
    connection: psycopg.Connection[Any],
    file: Source,
    *,
    tenant: UUID | str,
    entity_type: str,
    key: str,
    file_name: str | None = None,
    options: ReadOptions | None = None,
) -> StagedImport:
    """Stage a CSV, TSV, xlsx or JSON Lines file and enqueue its import, in the connection's transaction.

    Args:
        connection: A psycopg connection. You commit it, unless it is in autocommit mode.
        file: A path, or a binary file object such as an upload.
        tenant: The tenant's name or id.
        entity_type: The key of the entity type.
        key: The header of the column that identifies an entity.
        file_name: The name to record. The default is the name in the path.
        options: Settles what cannot be detected, such as the order of day and month.

    Raises:
        ImportFileError: The file is unreadable, ambiguous or too large, or the tenant or type is unknown.
            Nothing was stored, and the transaction is still usable.

    Example:
        staged = import_file(connection, "cities.csv", tenant="Acme", entity_type="city", key="code")
    """
    with open_upload(connection, file, tenant, entity_type, key, options or ReadOptions()) as upload:
        return upload.submit(file_name)


@dataclass(frozen=True, slots=True)
class Upload:
    """A checked file and its destination."""

    connection: psycopg.Connection[Any]
    tenant_id: UUID
    type_id: UUID
    file_name: str
    reader: Reader

    def submit(self, file_name: str | None = None) -> StagedImport:
        """Stage all rows and enqueue the job, atomically."""
        with self.connection.transaction():
            import_id = self._stage(file_name or self.file_name)
            return StagedImport(import_id, db.submit_import(self.connection, import_id), self.reader.rows)

    @contextmanager
    def dry_run(self) -> Iterator[Generator[tuple[int, str], None, None]]:
        """Yield the lines that the job would reject, with their reasons, and roll everything back."""
        with self.connection.transaction(force_rollback=True):
            yield db.check_import(self.connection, self._stage(self.file_name))

    def _stage(self, file_name: str) -> UUID:
        storable = file_name.replace("\x00", "").encode("utf-8", "replace").decode()
        return db.stage_rows(self.connection, self.tenant_id, self.type_id, storable, self.reader.staging_rows())


@contextmanager
def open_upload(
    connection: psycopg.Connection[Any],
    file: Source,
    tenant: UUID | str,
    entity_type: str,
    key: str,
    options: ReadOptions,
) -> Iterator[Upload]:
    """Look up the destination and check the whole file, without writing anything. Raises ImportFileError."""
    # This query also opens the caller's transaction, so that later transaction() blocks are savepoints, not commits.
    found = db.find_type(connection, entity_type)
    if found is None:
        raise ImportFileError(f"unknown entity type {entity_type!r}: use a type_key of mdm.ddm_entity_type")
    type_id, attributes = found
    try:
        with connection.transaction():
            tenant_id = db.find_tenant(connection, str(tenant))
    except psycopg.Error as error:
        if error.sqlstate != BAD_ARGUMENT:
            raise
        raise ImportFileError(f"{error.diag.message_primary}: {error.diag.message_hint}") from None
    name = os.path.basename(file) if isinstance(file, str | os.PathLike) else ""
    with open_reader(file, ColumnMatcher(attributes, key, options), options) as reader:
        yield Upload(connection, tenant_id, type_id, name, reader)
