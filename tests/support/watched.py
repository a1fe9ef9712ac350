"""A runner as its operator sees it: its sessions in pg_stat_activity, and its row in the registry.

Nothing here depends on how many threads a runner has, or on what each of them is called.
"""

from datetime import datetime
from typing import LiteralString

from factories.jobs import Connection, value
from runnerkit import eventually

SESSIONS: LiteralString = """
    from pg_stat_activity
    where datname = current_database() and starts_with(application_name, 'jobrunner ')
"""
POLL_SECONDS = 0.7  # an idle runner looks for jobs once a second


def sessions(conn: Connection) -> int:
    """How many sessions the runners of this database have."""
    return int(value(conn, f"select count(*) {SESSIONS}"))


def listening(conn: Connection) -> list[int]:
    """The backends of the sessions that hear of new jobs."""
    found = conn.execute(f"select pid {SESSIONS} and query ilike 'listen %' and state = 'idle'").fetchall()
    return [pid for (pid,) in found]


def blocked(conn: Connection, statement: str = "") -> int:
    """How many sessions wait for somebody's lock, with a statement that contains this."""
    return int(
        value(conn, f"select count(*) {SESSIONS} and wait_event_type = 'Lock' and strpos(query, %s) > 0", statement)
    )


def wants_notify(conn: Connection) -> bool | None:
    """Whether a runner asks to be notified of new jobs; None when there is none."""
    found: bool | None = value(conn, "select bool_or(hungry) from mdm.aa_job_runner")
    return found


def last_look(conn: Connection) -> datetime | None:
    """When a runner has looked for jobs last."""
    found: datetime | None = value(conn, f"select max(query_start) {SESSIONS} and strpos(query, 'mdm.claim_job(') > 0")
    return found


def looked(conn: Connection) -> datetime:
    """Wait until an idle runner has just looked for jobs, and will not do so again for most of a second."""
    looks = [eventually(lambda: last_look(conn), every=0.005)]

    def pauses() -> bool:
        latest = last_look(conn)
        if latest is not None and latest > looks[-1]:
            looks.append(latest)
            return (looks[-1] - looks[-2]).total_seconds() > POLL_SECONDS
        return False

    eventually(pauses, every=0.005)
    return looks[-1]
