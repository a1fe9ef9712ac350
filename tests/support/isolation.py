"""Calls everything that a login may call."""

import json

import psycopg

from factories.jobs import rows

# A check that comes first needs no valid arguments.
STATEMENTS = """
    select p.proname::text as name, p.prosecdef as is_privileged,
      format('%%s mdm.%%I(%%s)', case p.prokind when 'p' then 'call' else 'select * from' end, p.proname, (
        select string_agg(format('%%L::%%s', %s::jsonb -> p.proname::text ->> (t.place - 1)::int, t.id::regtype),
          ', ' order by t.place)
        from unnest(p.proargtypes) with ordinality t (id, place))) as statement
    from pg_proc p
    where p.pronamespace = 'mdm'::regnamespace and has_function_privilege(p.oid, 'execute')
      and p.prorettype not in ('trigger'::regtype, 'event_trigger'::regtype)
    union all
    select c.relname::text, true, format('select * from mdm.%%I', c.relname)
    from pg_class c
    where c.relnamespace = 'mdm'::regnamespace and c.relkind = 'v' and has_table_privilege(c.oid, 'select')"""
# The first arguments of the functions that check those before the login.
GIVEN = {
    "claim_job": ["worker", "{cleanup_jobs}"],
    "enqueue_job": ["cleanup_jobs"],
    "enqueue_jobs": ['[{"job_kind": "cleanup_jobs"}]'],
    "enqueue_celery_task": ['{"kinds": ["cleanup_jobs"]}'],
    **{name: ['{"all": true}'] for name in ("discard_jobs", "retry_jobs", "stop_jobs")},
}
# They run with the owner's privileges, but return nothing that is stored.
HARMLESS = {"next_time", "isolation_problems", "require_visible_rows"}


def callable_by(conn):
    """Return a statement for each function, procedure and view that the login may use."""
    return rows(conn, STATEMENTS, json.dumps(GIVEN))


def not_refused(conn):
    """Return the views and security definer functions that do not refuse the bound login, with what they did."""
    privileged = [each for each in callable_by(conn) if each["is_privileged"] and each["name"] not in HARMLESS]
    assert len(privileged) > 150
    answers = {}
    for each in privileged:
        try:
            with conn.transaction(force_rollback=True):
                answers[each["name"]] = rows(conn, each["statement"])
        except psycopg.Error as error:
            if error.sqlstate != "MJ007" or "is bound to tenants, but" not in str(error):
                answers[each["name"]] = str(error)
    return answers
