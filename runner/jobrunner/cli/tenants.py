"""Tenants that people name by their name or id."""

from collections.abc import Sequence
from contextlib import closing, suppress
from uuid import UUID

import psycopg

from jobrunner.admin.queries.operator import find_tenant
from jobrunner.db.call import explain
from jobrunner.db.connect import Target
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
        return tuple(found for text in texts for found in _name_or_list(session, text)) or None


def _name_or_list(session: Session, text: str) -> list[UUID]:
    """Look up one tenant. If there is none, try a space-separated list, which JOBRUNNER_TENANTS also accepts."""
    try:
        return tenant_ids(session, [text])
    except UsageError as error:
        if str(error).startswith("no tenant") and len(text.split()) > 1:
            with suppress(UsageError):
                return tenant_ids(session, text.split())
        raise
