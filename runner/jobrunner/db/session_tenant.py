"""Carries the tenant that an application's transaction acts for over to a connection of our own."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

import psycopg

IS_RESTRICTED: Final = "select mdm.narrow_tenants(null) is not null"  # false unless the platform has a tenant setting
TENANT_SETTING: Final = """
    select name, current_setting(name, true)
    from mdm.active_tenant_setting() name
    where current_setting(name, true) <> ''
"""


@contextmanager
def acting_like(own: psycopg.Connection[Any], application: Any) -> Iterator[None]:
    """Let an autocommit connection act for the other's tenant during a with block, which then commits at its end."""
    is_restricted = own.execute(IS_RESTRICTED).fetchone() == (True,)
    setting = _tenant_setting(application) if is_restricted else None
    if setting is None:
        yield
        return
    with own.transaction():  # a pooler would pass a session's setting on to other clients
        own.execute("select set_config(%s, %s, true)", setting)
        yield


def _tenant_setting(connection: Any) -> Any:
    """Return the name and value of the setting, or None if it is empty, or the transaction has failed."""
    if connection.info.transaction_status == psycopg.pq.TransactionStatus.INERROR:
        return None
    with closing(connection.cursor()) as cursor:
        cursor.execute(TENANT_SETTING)
        return cursor.fetchone()
