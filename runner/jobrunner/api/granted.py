"""Runs the statements that need a grant beyond `mdm_producer`."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final, LiteralString

from jobrunner.client.default import add_remedy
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
    transaction: Any,
    sql: LiteralString,
    document: str,
    read: Callable[[list[Any]], Any],
    *,
    writes: str = "",
    needs: str = "",
) -> Any:
    """Run a statement as `query` does. Raises PermissionError if the login lacks the function it `needs`, or GRANT."""
    grant = f"grant execute on function mdm.{needs} to LOGIN;" if needs else GRANT
    return on_error(lambda: query(transaction, sql, document, read, writes=writes), partial(_explain, grant))


def checked_text(name: str, text: object) -> str:
    """Return an argument. Raises TypeError or ValueError unless it is a text that PostgreSQL can store."""
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a string, got {text!r}")
    if found := UNFIT_IN_NAME.search(text):
        raise ValueError(f"{name} cannot contain the character {found[0]!r}: remove it")
    return text


def _explain(grant: str, error: Exception) -> None:
    found = server_error(error)
    if found.sqlstate == INSUFFICIENT_PRIVILEGE and not found.context:  # with a context, it arose inside a function
        raise PermissionError(
            f"{found.message}: the login needs mdm_producer, and this grant from the installer: {grant}"
        ) from error
    add_remedy(error)
