"""What a chord stores beside its members' results: its size and shape, and the tenants of its members."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from functools import cache
from typing import Any, Final

from jobrunner.celery.current import current_run
from jobrunner.celery.db import Database, new_value

MIN_SECONDS: Final = timedelta(days=7).total_seconds()  # after its latest member, time for a replay


class Chords:
    """These values are stored with a member's job, so they get its tenant, and commit or roll back with it."""

    def __init__(self, app: Any, database: Database) -> None:
        self._app = app
        self._database = database
        self._thread = threading.local()

    @property
    def seconds(self) -> float | None:
        """How long an unfinished chord is kept."""
        kept = self._app.conf.get("result_chord_expires") or self._app.conf.result_expires
        return max(kept.total_seconds() if isinstance(kept, timedelta) else float(kept), MIN_SECONDS) if kept else None

    def put_with_next_member(self, name: str, content: bytes) -> None:
        """Celery describes a chord just before it sends a member."""
        vars(self._thread).setdefault("values", []).append(new_value(name, content, self.seconds))

    def take_values(self, headers: Mapping[str, Any], followers: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the values to store with a message."""
        values: list[dict[str, Any]] = vars(self._thread).pop("values", [])
        if followers.get("chord") and headers.get("group"):
            values.append(new_value(membership(headers["group"]), b"", self.seconds, is_final=True))
        return values

    @contextmanager
    def acting_for(self, group_id: str) -> Iterator[None]:
        """Give what the running member sends and stores the tenant of all members, or none if they differ."""
        run = current_run()
        if run is None:
            yield
            return

        def tenant() -> str | None:
            tenants = {each.tenant_id for each in self._database.find([membership(group_id)])}
            return run.tenant_id if tenants <= {run.tenant_id} else None

        before = run.chord_tenant
        run.chord_tenant = cache(tenant)
        try:
            yield
        finally:
            run.chord_tenant = before


def membership(group_id: str) -> str:
    """Return the name of the value that each tenant with a member has."""
    return f"celery-chord-tenant-{group_id}"
