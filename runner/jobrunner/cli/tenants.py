"""Tenants that people name by their name or id."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from uuid import UUID

import psycopg

from jobrunner.db.call import explain
from jobrunner.db.connect import Target
from jobrunner.db.queries.operator import find_tenant
from jobrunner.db.session import Session
from jobrunner.errors import BAD_ARGUMENT, UsageError


def tenant_ids(session: Session, texts: Sequence[str]) -> list[UUID]:
    """Return the ids of tenants that are given by id or name; raises UsageError. Only a name is looked up."""
    try:
        return [_uuid(text) or session.run(find_tenant(tenant=text)) for text in texts]
    except psycopg.Error as error:
        if error.sqlstate != BAD_ARGUMENT:
            raise
        raise UsageError(explain(error)) from None


def _uuid(text: str) -> UUID | None:
    try:
        return UUID(text)
    except ValueError:
        return None


def served_tenants(target: Target, texts: Sequence[str]) -> tuple[UUID, ...] | None:
    """Return the ids of the tenants that a runner serves; None = all."""
    with closing(Session(target, "start")) as session:
        return tuple(tenant_ids(session, texts)) or None
