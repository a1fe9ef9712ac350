"""Where a tenant's limit has no effect on a built-in kind. It is accepted anyway, because scripts set it for all."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from jobrunner.db.call import Call
from jobrunner.schema.queries.bookkeeping import HAS_KINDS

# The kinds whose jobs never belong to a tenant, with the reason.
TENANTLESS_KINDS: Final = frozendict(
    cleanup_jobs="a cleanup serves all tenants",
    gin_backfill="an index serves all tenants",
    index_sync="an index serves all tenants",
)
REINDEX: Final = (
    "A tenant's limit holds for its own reindexes, but has no effect on a reindex of all tenants, such as the one"
    " after a change of attributes. To hold that too, pause reindex."
)
WEBHOOKS: Final = (
    "A tenant's limit of jobs at once has no effect on webhooks, unless it is 0. Set a rate, or the max_concurrency"
    " of the tenant's endpoints."
)


@dataclass(frozen=True, slots=True)
class LimitGaps:
    """The gaps of one installation. Beside the engine alone, a kind such as reindex is an application's own."""

    has_kinds: bool

    def ignore_tenants(self, kinds: Iterable[str]) -> bool:
        """Return whether there are kinds, and a tenant's limit has no effect on any of them."""
        names = list(kinds)
        return bool(names) and all(self._is_built_in(name) and name in TENANTLESS_KINDS for name in names)

    def runners_count_rate(self, kind: str) -> bool:
        """Return whether a tenant's rate is left to each runner if the kind has no rate for each tenant."""
        return not self._is_built_in(kind) or kind not in (*TENANTLESS_KINDS, "outbox_dispatch")

    def notes(self, kinds: Iterable[str], *, has_own_limit: bool = True, has_max_running: bool = True) -> list[str]:
        """Say what a tenant's limit on these kinds does not cover.

        `has_own_limit` is whether a tenant has values of its own, and `has_max_running` whether a tenant's limit of
        jobs at once, its own or the default, is above 0.
        """
        notes = []
        for kind in filter(self._is_built_in, kinds):
            if has_own_limit and kind in TENANTLESS_KINDS:
                notes.append(f"A tenant's limit has no effect on {kind}, because {TENANTLESS_KINDS[kind]}.")
            elif has_own_limit and kind == "reindex":
                notes.append(REINDEX)
            elif has_max_running and kind == "outbox_dispatch":
                notes.append(WEBHOOKS)
        return notes

    def notes_on_row(self, kinds: Iterable[str], row: Any) -> list[str]:
        """Return the notes for a row with a tenant's `max_running` and `rps`, and `max_running_per_tenant`."""
        max_running = row.max_running_per_tenant if row.max_running is None else row.max_running
        has_own_limit = row.max_running is not None or row.rps is not None
        return self.notes(kinds, has_own_limit=has_own_limit, has_max_running=bool(max_running))

    def _is_built_in(self, kind: str) -> bool:
        return self.has_kinds or kind == "cleanup_jobs"


def limit_gaps() -> Call[LimitGaps]:
    """Return the gaps of this installation."""
    return Call(f"select {HAS_KINDS}", lambda rows: LimitGaps(rows[0][0]))
