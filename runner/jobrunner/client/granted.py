"""Runs the statements that need the grant for tenants and schedules, beyond `mdm_producer`."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, LiteralString

from jobrunner.client.default import advise_migration
from jobrunner.client.server_error import server_error
from jobrunner.client.transaction import on_error, query

INSUFFICIENT_PRIVILEGE: Final = "42501"
# These would abort the transaction before any function sees them.
UNFIT_IN_NAME: Final = re.compile("[\x00\ud800-\udfff]")
GRANT: Final = (
    "grant execute on function mdm.create_tenant, mdm.set_app_schedule, mdm.get_app_schedules, "
    "mdm.change_app_schedule, mdm.preview_schedule to LOGIN;"
)


def query_granted(
    transaction: Any, sql: LiteralString, document: str, read: Callable[[list[Any]], Any], *, writes: str = ""
) -> Any:
    """Run a statement as `query` does. Raises PermissionError if the login lacks the grant."""
    return on_error(lambda: query(transaction, sql, document, read, writes=writes), _explain)


def _explain(error: Exception) -> None:
    found = server_error(error)
    if found.sqlstate == INSUFFICIENT_PRIVILEGE and not found.context:  # with a context, it arose inside a function
        raise PermissionError(
            f"{found.message}: the login needs mdm_producer, and this grant from the installer: {GRANT}"
        ) from error
    advise_migration(error)
