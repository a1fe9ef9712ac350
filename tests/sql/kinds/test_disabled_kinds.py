"""Switching a kind off (enabled = false) stops producers, and none of the platform's own writes."""

from collections.abc import Callable
from uuid import UUID

import pytest

from factories.attachments import attach
from factories.entities import make_type
from factories.jobs import Connection, make_kind, make_tenant, rows
from factories.outbox import make_event
from factories.uploads import upload_many

WRITES: dict[str, Callable[[Connection, UUID, UUID], object]] = {
    "outbox_dispatch": lambda conn, tenant, thing: make_event(conn, tenant),
    "bulk_import": lambda conn, tenant, thing: upload_many(conn, tenant, thing, 1),
    "virus_scan": lambda conn, tenant, thing: attach(conn, tenant, "a.txt", 3),
    "index_sync": lambda conn, tenant, thing: conn.execute("update mdm.ddm_entity_type_attribute set sortable = true"),
    "gin_backfill": lambda conn, tenant, thing: conn.execute(
        "update mdm.ddm_entity_type set is_external_source_target = true"
    ),
}


@pytest.mark.parametrize("kind", WRITES)
def test_write_goes_on_without_its_job_while_the_kind_is_disabled(conn: Connection, kind: str) -> None:
    tenant, thing = make_tenant(conn), make_type(conn, "thing", other=["name"])
    make_kind(conn, kind, enabled=False)
    WRITES[kind](conn, tenant, thing)
    assert rows(conn, "select job_kind from mdm.aa_job") == []


@pytest.mark.parametrize("kind", WRITES)
def test_write_enqueues_its_job_otherwise(conn: Connection, kind: str) -> None:
    WRITES[kind](conn, make_tenant(conn), make_type(conn, "thing", other=["name"]))
    assert rows(conn, "select job_kind from mdm.aa_job") == [{"job_kind": kind}]
