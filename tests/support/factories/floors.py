"""Old snapshots, and the floors that keep scans cheap under them."""

from contextlib import contextmanager

# A floor that hides nothing, dated so that the next survey has to measure it.
EVERY_LINE = """
    insert into mdm.aa_job_floor (line, horizon, job_kind, tenant_id, lock_key, floors)
    select l.line, 'infinity', min(j.job_kind), l.tenant_id, l.lock_key,
      array_agg(distinct (j.job_kind, j.priority, mdm._times_since('-infinity'), null, null)::mdm._floor)
        || (null, null, mdm._times_since('-infinity'), null, null)::mdm._floor
    from mdm.aa_job j, lateral (values
      (mdm._kind_limit(j.job_kind), null::uuid, null),
      (mdm._tenant_limit(j.tenant_id, j.job_kind), j.tenant_id, null),
      (mdm._key_limit(j.tenant_id, j.lock_key), j.tenant_id, j.lock_key)) l (line, tenant_id, lock_key)
    where l.line is not null and l.line not in (select line from mdm.aa_job_floor) and j.job_kind like %s
    group by l.line, l.tenant_id, l.lock_key
"""


@contextmanager
def old_snapshot(conn):
    """Hold a snapshot in this session, as a backup does."""
    with conn.transaction():
        conn.execute("set transaction isolation level repeatable read")
        conn.execute("select 1")
        yield


def report_old_snapshot(conn):
    """Leave what a survey notes when it finds an old snapshot."""
    take_survey(conn)
    conn.execute("update mdm.aa_job_survey set held_since = taken_at")


def backdate_whole_scan(conn, scan, by):
    """Let this session's last scan of a whole index have been so long ago."""
    conn.execute(
        "select set_config(s, jsonb_set(current_setting(s)::jsonb, '{at}', to_jsonb(now() - %s::interval))::text,"
        " false) from concat('mdm.', %s::text, '_scan') s",
        [by, scan],
    )


def survey(conn, *, every_line=False):
    """Raise the floors to now, which takes two surveys. With `every_line`, also of lines that have not been busy."""
    with conn.transaction():
        take_survey(conn)
    with conn.transaction():
        if every_line:
            list_lines(conn)
        take_survey(conn)


def list_lines(conn, job_kind="%"):
    """Let the next survey measure all lines of a kind."""
    conn.execute(EVERY_LINE, [job_kind])
    conn.execute("update mdm.aa_job_survey set has_floors = true")


def take_survey(conn):
    with conn.transaction():
        conn.execute("select set_config('role', mdm._owner()::text, true)")
        conn.execute("select mdm._survey()")
        conn.execute("reset role")


def floors(conn):
    """Return the lines that have floors."""
    return {line for (line,) in conn.execute("select line from mdm.aa_job_floor")}


def hidden_jobs(conn):
    """Return the IDs of the unfinished jobs that scans would miss."""
    query = "select id from mdm.aa_job j where completed_at is null and mdm._is_below_floor(j, mdm._current_horizon())"
    return [job_id for (job_id,) in conn.execute(query)]
