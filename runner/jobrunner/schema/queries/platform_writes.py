"""The database calls with which `doctor` examines our triggers and the audit log."""

from typing import Final, NamedTuple

from jobrunner.schema.queries.bookkeeping import Connection, scalar

TRIGGERS: Final = """
    select t.tgname::text, format('%%s.%%I', c.relnamespace::regnamespace, c.relname), p.proname::text,
      pg_get_userbyid(c.relowner) = 'mdm_platform'
        or (pg_get_userbyid(c.relowner) = %s and obj_description(c.oid, 'pg_class') ~ 'stand-in') is true,
      t.tgargs
    from pg_catalog.pg_trigger t
    join pg_catalog.pg_class c on c.oid = t.tgrelid
    join pg_catalog.pg_proc p on p.oid = t.tgfoid
    where p.pronamespace = to_regnamespace('mdm') and t.tgparentid = 0 and t.tgenabled in ('O', 'A')
    order by 2, 1"""
COLUMNS: Final = """
    select a.attname::text
    from pg_catalog.pg_attribute a
    join pg_catalog.pg_class c on c.oid = a.attrelid
    where format('%%s.%%I', c.relnamespace::regnamespace, c.relname) = %s"""
# The fields that the source of the registered function for search vectors takes from its entity.
VECTOR_COLUMNS: Final = r"""
    select distinct lower(m.name[1])
    from pg_catalog.pg_operator o
    join pg_catalog.pg_proc p on p.oid = o.oprcode
    cross join regexp_replace(p.prosrc, '--[^\n]*', '', 'g') s (code)
    cross join regexp_matches(s.code, concat('(?:[$]1', '|\m' || substring(p.proargnames[1] from '^\w+$'),
      ')[)]?[.](\w+)'), 'gi') m (name)
    where o.oprnamespace = to_regnamespace('mdm') and o.oprname = '@>>'"""
# The mandatory columns of the table behind a view of the audit log, which neither the view nor a trigger names.
HIDDEN_AUDIT_COLUMNS: Final = """
    select format('%s.%I.%I', c.relnamespace::regnamespace, c.relname, a.attname)
    from pg_catalog.pg_class v
    join pg_catalog.pg_rewrite r on r.ev_class = v.oid and r.ev_type = '1'
    cross join lateral (
      select min(d.refobjid), array_agg(d.refobjsubid)
      from pg_catalog.pg_depend d
      where d.classid = r.tableoid and d.objid = r.oid and d.refclassid = v.tableoid and d.refobjid <> v.oid
      having count(distinct d.refobjid) = 1) b (oid, shown)
    join pg_catalog.pg_class c on c.oid = b.oid
    join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and a.attnum <> all (b.shown)
    join pg_catalog.pg_type t on t.oid = a.atttypid
    where v.relnamespace = to_regnamespace('mdm') and v.relname = 'aa_audit_log'
      and a.attnotnull and not a.atthasdef and a.attidentity = '' and t.typdefault is null
      and not exists (
        select
        from pg_catalog.pg_trigger g
        join pg_catalog.pg_proc p on p.oid = g.tgfoid
        where g.tgrelid = v.oid
          or g.tgrelid = c.oid and strpos(lower(p.prosrc || encode(g.tgargs, 'escape')), lower(a.attname)) > 0)"""

# Before 0.19.0, a feed gave platform_event_id the very type of the platform's key.
OUTGROWN_KEY: Final = """
    select exists (
      select
      from pg_catalog.pg_trigger t
      join pg_catalog.pg_attribute id on id.attrelid = t.tgrelid and id.attname = 'id'
      join pg_catalog.pg_class o on o.relnamespace = to_regnamespace('mdm') and o.relname = 'aa_outbox_event'
      join pg_catalog.pg_attribute ours on ours.attrelid = o.oid and ours.attname = 'platform_event_id'
      where t.tgname = 'mdm_feed_outbox'
        and ours.atttypid in ('int2'::regtype, 'int4'::regtype)
        and id.atttypid not in ('int2'::regtype, ours.atttypid))"""
# DROP FUNCTION ... CASCADE takes the operator along, and leaves the function that uses it.
LOST_VECTOR_FUNCTION: Final = """
    select exists (
      select
      from pg_catalog.pg_proc p
      where p.pronamespace = to_regnamespace('mdm') and p.proname = '_search_vector' and strpos(p.prosrc, '@>>') > 0
        and not exists (
          select from pg_catalog.pg_operator o where o.oprnamespace = p.pronamespace and o.oprname = '@>>'))"""


class Trigger(NamedTuple):
    """An enabled trigger that calls a function of schema mdm."""

    name: str
    table: str  # with its schema, quoted
    function: str
    is_on_stand_in: bool
    arguments: bytes  # each ends with a zero byte


def triggers(conn: Connection, owner: str) -> list[Trigger]:
    """Return our triggers. `owner` is the queue's, who also owns the stand-ins if there are no roles."""
    return [Trigger._make(row) for row in conn.execute(TRIGGERS, [owner])]


def columns(conn: Connection, table: str) -> set[str]:
    """Return the columns of a table or view, without needing a privilege on its schema."""
    return {name for (name,) in conn.execute(COLUMNS, [table])}


def vector_columns(conn: Connection) -> set[str]:
    """Return the columns that the registered function for search vectors names."""
    return {name for (name,) in conn.execute(VECTOR_COLUMNS)}


def has_lost_vector_function(conn: Connection) -> bool:
    """Return whether the registered function for search vectors is gone."""
    return bool(scalar(conn, LOST_VECTOR_FUNCTION))


def has_outgrown_key(conn: Connection) -> bool:
    """Return whether the key of the outbox that feeds ours is wider than our copy of that key."""
    return bool(scalar(conn, OUTGROWN_KEY))


def hidden_audit_columns(conn: Connection) -> list[str]:
    """Return the mandatory columns that an entry through a view of the audit log cannot fill."""
    return [name for (name,) in conn.execute(HIDDEN_AUDIT_COLUMNS)]


def may_write_as(conn: Connection, role: str) -> bool:
    """Return whether this session can act as `role`, and write."""
    query = "select pg_has_role(%s, 'usage') and not current_setting('transaction_read_only')::boolean"
    return bool(scalar(conn, query, (role,)))


def try_audit_entry(conn: Connection, owner: str) -> None:
    """Write an entry as an enqueue does, and roll it back."""
    with conn.transaction(force_rollback=True):
        conn.execute(t"set local role {owner:i}; set local search_path = pg_catalog")
        conn.execute("select mdm.write_audit('job_enqueued', null, null, 'job', '0', '{}')")
        conn.execute("set constraints all immediate")
