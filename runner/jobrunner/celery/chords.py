"""What a chord stores beside its members' results: its size and shape, and the tenants of its members."""

import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import cache
from typing import Any, Final

from jobrunner.celery.current import current_run
from jobrunner.celery.db import Database, new_value

MIN_SECONDS: Final = timedelta(days=7).total_seconds()  # after its latest member, time for a replay
RECENT_VALUES: Final = 1000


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
        vars(self._thread).setdefault("recent", deque(maxlen=RECENT_VALUES)).append(name)

    def has_just_put(self, name: str) -> bool:
        """Return whether this thread's transaction may have locked a value, so that writing it again would hang."""
        return name in vars(self._thread).get("recent", ())

    def take_values(self) -> list[dict[str, Any]]:
        """Return the values that were waiting for this thread's next message."""
        values: list[dict[str, Any]] = vars(self._thread).pop("values", [])
        return values

    def values_of_member(self, group_id: str, *, may_join: bool) -> list[dict[str, Any]]:
        """Return the value that records a member's tenant."""
        joined, at_once = memberships(group_id)
        return [new_value(joined if may_join else at_once, b"", self.seconds, is_final=True)]

    @contextmanager
    def acting_for(self, group_id: str) -> Iterator[None]:
        """Give what the running member sends and stores the tenant of all members, or none if they differ."""
        run = current_run()
        if run is None:
            yield
            return

        def tenant() -> str | None:
            tenants = {each.tenant_id for each in self._database.find(memberships(group_id))}
            return run.tenant_id if tenants <= {run.tenant_id} else None

        before = run.chord_tenant
        run.chord_tenant = cache(tenant)
        try:
            yield
        finally:
            run.chord_tenant = before


def memberships(group_id: str) -> tuple[str, str]:
    """Return the names of the values that each tenant with a member has.

    A member that is committed at once uses the second, or it would wait for the transaction of its own sender.
    """
    return f"celery-chord-tenant-{group_id}", f"celery-chord-tenant-at-once-{group_id}"
