"""Statements that end a job's use of a session, and return the session to the state that the operator configured.

RESET ALL returns to the values of the server connection's start. A pooler applies its client's settings and its own
`connect_query` later, with SET. So behind a pooler, those are noted before a job and set again after each reset.
"""

from typing import Final

from jobrunner.client.queries import SESSION_SETTINGS

# These come before any reset, so that deferred triggers see the job's own role and settings. As in a COMMIT, they
# have no statement_timeout. Unlike a COMMIT they can be cancelled safely, because they wait for no standby.
RUN_DEFERRED: Final = ("set local statement_timeout = 0", "set constraints all immediate")
RESET_ROLE: Final = ("reset session authorization", "reset role")
# Like DISCARD ALL, but keeps prepared plans and cached sequence values.
CLEAN: Final = ("close all", *RESET_ROLE, "reset all", "unlisten *", "select pg_advisory_unlock_all()", "discard temp")
# Only after a handler has had the connection, because the runner then has to prepare its own statements again.
DEALLOCATE: Final = "deallocate all"
# Without it, the statement of a killed runner would go on and keep its locks.
CLIENT_CHECK: Final = "set local client_connection_check_interval = '1s'"

# Only the last statement of a message returns its rows, but the settings must be read before the runner adds its own.
NOTE_SETTINGS: Final = f"select set_config('mdm.session', ({SESSION_SETTINGS}), true)"
NOTED_SETTINGS: Final = "current_setting('mdm.session', true)"
# No statement returns constraints to their initial modes. mdm.end_job_writes defers all, and this builds the rest.
CONSTRAINT_MODES: Final = """(
    select 'set constraints ' || string_agg(format('%s.%I', c.connamespace::regnamespace, c.conname), ', ')
      || ' immediate'
    from pg_catalog.pg_constraint c
    where c.condeferrable
      and not c.condeferred
      and not pg_is_other_temp_schema(c.connamespace)
      and has_schema_privilege(c.connamespace, 'usage'))"""


def read_state(*, settings: bool, constraints: bool) -> str:
    """Return a query for the SQL that restores the noted settings, the same for constraints, and the read-only mode."""
    return (
        f"select concat({NOTED_SETTINGS if settings else 'null'}), {CONSTRAINT_MODES if constraints else 'null'},"
        " current_setting('transaction_read_only')"
    )


def idle_limit(seconds: float) -> str:
    milliseconds = max(1, min(int(seconds * 1000), 2_147_483_647))  # 0 would switch the timeout off
    return f"set local idle_in_transaction_session_timeout = {milliseconds}"


def lock_limit(seconds: float) -> str:
    return f"set local lock_timeout = {min(seconds * 1000, 2_147_483_647):.0f}"


def completion_limits(*, idle_seconds: float, lock_seconds: float) -> list[str]:
    """Return the timeouts of a job's completion. Those of the role are meant for the handler."""
    return [idle_limit(idle_seconds), lock_limit(lock_seconds), "set local statement_timeout = 0"]
