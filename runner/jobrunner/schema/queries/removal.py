"""The database calls of `jobrunner uninstall`."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from jobrunner.schema.queries.bookkeeping import Connection, scalar

# The rows that mdm jobs itself writes to the platform's tables.
OUR_ROWS: Final = frozendict(aa_principal="name = 'unknown'", aa_audit_log="starts_with(action::text, 'job_')")
# Our policies that call our functions.
TENANT_POLICIES: Final = """
    select p.tableoid, p.oid, p.polname, p.polrelid::regclass
    from pg_policy p
    join pg_depend d on d.classid = p.tableoid and d.objid = p.oid and d.refclassid = 'pg_proc'::regclass
    where p.polname in ('aa_job_tenant', 'aa_job_schedule_tenant', 'mdm_jobs_tenant')
      and d.refobjid in (to_regprocedure('mdm.narrow_tenants(uuid[])'), to_regprocedure('mdm.visible_tenants()'))"""


class SchemaObject(NamedTuple):
    """An object in schema mdm."""

    kind: str  # as DROP names it
    name: str
    identity: str  # quoted by the server
    has_our_owner: bool
    comment: str
    catalog_oid: int
    oid: int
    owner: str
    may_drop: bool  # for this login


def schema_objects(conn: Connection) -> list[SchemaObject]:
    """Return the objects in schema mdm, and the triggers that call its functions."""
    query = """
        with routines as (select oid, tableoid, proname, proowner, prorettype
          from pg_proc where pronamespace = 'mdm'::regnamespace),
        objects (kind, name, class, id, owner, is_of_installer) as (
          select 'routine', proname, tableoid, oid, proowner, prorettype = 'event_trigger'::regtype
          from routines
          union all
          select case relkind when 'v' then 'view' when 'S' then 'sequence' else 'table' end,
            relname, tableoid, oid, relowner, false
          from pg_class where relnamespace = 'mdm'::regnamespace and relkind in ('r', 'p', 'v', 'S')
          union all
          select 'type', typname, tableoid, oid, typowner, false from pg_type where typnamespace = 'mdm'::regnamespace
          union all
          select 'operator', oprname, tableoid, oid, oprowner, false
          from pg_operator where oprnamespace = 'mdm'::regnamespace
          union all
          select 'trigger', t.tgname, t.tableoid, t.oid, c.relowner, pg_has_role(c.relowner, 'usage')
          from pg_trigger t join routines r on r.oid = t.tgfoid join pg_class c on c.oid = t.tgrelid
          where t.tgparentid = 0
          union all
          select 'event trigger', e.evtname, e.tableoid, e.oid, e.evtowner, true
          from pg_event_trigger e join routines r on r.oid = e.evtfoid)
        select o.kind, o.name::text, (pg_identify_object(o.class, o.id, 0)).identity,
          o.is_of_installer or o.owner = mdm._owner()
            or pg_get_userbyid(o.owner) in ('mdm_platform', 'mdm_entity_owner'),
          coalesce(obj_description(o.id, o.class::regclass::name), ''),
          o.class, o.id, pg_get_userbyid(o.owner)::text,
          pg_has_role(o.owner, 'usage') or (o.kind not like '%trigger' and pg_has_role(n.nspowner, 'usage'))
        from objects o
        join pg_namespace n on n.nspname = 'mdm'
        order by 1, 2"""
    return [SchemaObject._make(row) for row in conn.execute(query)]


def dependents(conn: Connection, objects: Sequence[SchemaObject]) -> list[tuple[str, str, list[SchemaObject]]]:
    """Describe the other objects that would make DROP refuse, each with a part that it needs, and all such `objects`.

    It reads pg_depend, because a trial would lock the queue, and stop at the first statement that fails.
    """
    query = f"""
        with recursive dropped (class, id, place) as (
          select * from unnest(%s::oid[], %s::oid[]) with ordinality
          union
          select t.tableoid, t.oid, null from ({TENANT_POLICIES}) t
          union
          select d.classid, d.objid, o.place
          from dropped o
          join pg_depend d on d.refclassid = o.class and d.refobjid = o.id
          where d.deptype <> 'n' and d.objsubid = 0)
        select coalesce(pg_describe_object('pg_class'::regclass, r.ev_class, 0),
            pg_describe_object(d.classid, d.objid, d.objsubid)),
          min(pg_describe_object(d.refclassid, d.refobjid, 0)), array_remove(array_agg(o.place), null)
        from dropped o
        join pg_depend d on d.refclassid = o.class and d.refobjid = o.id
        left join pg_rewrite r on r.tableoid = d.classid and r.oid = d.objid and r.rulename = '_RETURN'
        where (d.classid, d.objid) not in (select class, id from dropped)
        group by 1
        order by 1"""
    rows = conn.execute(query, ([item.catalog_oid for item in objects], [item.oid for item in objects]))
    return [(dependent, part, [objects[place - 1] for place in places]) for dependent, part, places in rows]


def is_bound(conn: Connection) -> bool:
    """Return whether the login is bound to tenants, and so cannot see all jobs."""
    return bool(scalar(conn, "select mdm.bound_tenants() is not null"))


def job_counts(conn: Connection) -> dict[str, int]:
    """Return the number of jobs by status."""
    return dict(conn.execute("select status::text, count(*) from mdm.aa_job group by 1 order by 1").fetchall())


def may_have_rows(conn: Connection, table: SchemaObject, *, count_ours: bool) -> bool:
    """Return whether a stand-in table has rows, or a policy that could hide them from this login."""
    if scalar(conn, "select row_security_active(%s::oid)", (table.oid,)):
        return True
    ignored = "false" if count_ours else OUR_ROWS.get(table.name, "false")
    return conn.execute(f"select from {table.identity} where not ({ignored}) limit 1".encode()).fetchone() is not None


def has_platform_rules(conn: Connection, table: SchemaObject, our_triggers: Sequence[str]) -> bool:
    """Return whether a stand-in table has a trigger or policy that is not ours, and that DROP would take with it."""
    query = """
        select exists (select from pg_trigger where tgrelid = %(id)s and not tgisinternal and tgname <> all (%(ours)s))
          or exists (
            select from pg_policy where polrelid = %(id)s and polname not in ('mdm_jobs_owner', 'mdm_jobs_tenant'))"""
    return conn.execute(query, {"id": table.oid, "ours": list(our_triggers)}).fetchone() == (True,)


def cron_logins(conn: Connection) -> list[str]:
    """Return the logins whose pg_cron entries call mdm jobs, as far as this login can see them."""
    if not scalar(conn, "select has_schema_privilege(to_regnamespace('cron'), 'usage')"):
        return []
    query = "select distinct j.username from cron.job j join mdm._cron_entries() e on e.job_name = j.jobname order by 1"
    return [login for (login,) in conn.execute(query)]


def lock(conn: Connection, objects: Sequence[SchemaObject]) -> None:
    """Lock the tables, and those of their triggers and foreign keys, without deadlocking with their users."""
    query = """select distinct confrelid::regclass::text from pg_constraint
        where conrelid = any (%s::oid[]) and has_table_privilege(nullif(confrelid, 0), 'update, delete, truncate')"""
    parents = conn.execute(query, ([item.oid for item in objects if item.kind == "table"],))
    tables = [item.identity.removeprefix(f"{item.name} on ") for item in objects if item.kind in ("table", "trigger")]
    tables += [name for (name,) in parents]
    statement = f"lock table {', '.join(tables)}"
    conn.execute("call pg_temp.run_with_retries(%s)", (statement,))


def drop(conn: Connection, objects: Sequence[SchemaObject]) -> None:
    """Drop objects of one kind. They may depend on each other, but nothing else may depend on them."""
    conn.execute(f"drop {objects[0].kind} {', '.join(item.identity for item in objects)} restrict".encode())


def drop_tenant_policies(conn: Connection) -> None:
    """Drop our tenant policies. A stand-in that stays keeps its row-level security, so that no login gains rows."""
    query = f"select distinct format('drop policy %I on %s', t.polname, t.polrelid) from ({TENANT_POLICIES}) t"
    statements = "; ".join(statement for (statement,) in conn.execute(query))
    conn.execute("call pg_temp.run_with_retries(%s)", (statements,))


def drop_isolation_constraint(conn: Connection) -> None:
    """Drop our constraint on the tenant bindings, if their table stays."""
    query = """select exists (select from pg_constraint
        where conrelid = to_regclass('mdm.aa_principal_tenant') and conname = 'tenants_are_isolated')"""
    if scalar(conn, query):
        conn.execute("alter table mdm.aa_principal_tenant drop constraint tenants_are_isolated")


def drop_schema_comment(conn: Connection) -> None:
    """Drop the comment on schema mdm, if it is ours."""
    query = """select exists (select from pg_namespace where nspname = 'mdm' and pg_has_role(nspowner, 'usage')
        and starts_with(obj_description(oid, 'pg_namespace'), 'Holds mdm jobs.'))"""
    if scalar(conn, query):
        conn.execute("comment on schema mdm is null")


def drop_schema_if_empty(conn: Connection) -> None:
    """Drop schema mdm unless something is left in it, or an administrator provided it for this login."""
    query = """
        select pg_has_role(n.nspowner, 'usage')
          and has_database_privilege(current_database(), 'create')
          and not exists (select from pg_depend d where d.refclassid = n.tableoid and d.refobjid = n.oid)
        from pg_namespace n
        where n.nspname = 'mdm'"""
    if scalar(conn, query):
        conn.execute("drop schema mdm")


def reset_default_privileges(conn: Connection) -> None:
    """Undo the installer's default privileges, which would keep the roles from being dropped."""
    conn.execute("alter default privileges for role mdm_owner, mdm_platform grant execute on functions to public")
