"""The database calls about copies: what a restored dump has lost, and clearing the copy of a template."""

from typing import Any, Final, NamedTuple

import psycopg

from jobrunner.schema.queries.bookkeeping import HAS_KINDS, scalar

LOSSES: Final = f"""
    select pg_get_userbyid(t.relowner)::text,
      pg_get_userbyid(t.relowner) <> 'mdm_owner' and not exists (
        select from pg_catalog.pg_proc p where p.pronamespace = n.oid and p.proname = '_no_roles'),
      exists (
        select from pg_catalog.pg_proc p
        where p.pronamespace = n.oid and p.proname = 'claim_job' and p.proowner = t.relowner and p.proacl is null),
      2 > (
        select count(*) from pg_catalog.pg_class c join pg_catalog.pg_policy p on p.polrelid = c.oid
        where c.relnamespace = n.oid and c.relrowsecurity and p.polname in ('aa_job_tenant', 'aa_job_schedule_tenant')),
      has_schema_privilege(t.relowner, n.oid, 'usage') and has_table_privilege(t.relowner, v.oid, 'select'),
      has_schema_privilege(n.oid, 'usage'),
      {HAS_KINDS}
    from pg_catalog.pg_namespace n
    join pg_catalog.pg_class t on t.relnamespace = n.oid and t.relname = 'aa_job'
    join pg_catalog.pg_class v on v.relnamespace = n.oid and v.relname = '_all_jobs'
    where n.nspname = 'mdm'"""
MAY_RECOGNIZE_COPY: Final = """
    select has_schema_privilege(pronamespace, 'usage') and has_function_privilege(oid, 'execute')
    from pg_catalog.pg_proc
    where pronamespace = to_regnamespace('mdm') and proname = '_original_database'"""


class Losses(NamedTuple):
    """How an installation differs from one that `migrate` has made. The defaults are those of an intact one."""

    owner: str = "mdm_owner"
    lacks_owners: bool = False  # it has roles, but they own nothing
    lacks_privileges: bool = False
    lacks_policies: bool = False
    owner_has_access: bool = True
    login_has_access: bool = True
    has_kinds: bool = False

    @property
    def remedy(self) -> str:
        return "run `jobrunner migrate`" if self.has_kinds else "run `jobrunner migrate --engine`"

    @property
    def obstacle(self) -> str | None:
        """Why this login cannot run jobs here, if the restore is the cause."""
        if not self.lacks_privileges or (self.owner_has_access and self.login_has_access):
            return None
        if self.owner_has_access:
            return f"this database was restored without its privileges, so only {self.owner} can use the queue"
        return f"this database was restored without its privileges, so {self.owner} cannot reach the jobs"


def losses(conn: psycopg.Connection[Any]) -> Losses:
    """Return what the installation has lost. It reads only catalogs, so it needs no privilege on schema mdm."""
    return Losses(*conn.execute(LOSSES).fetchone() or ())


def clear_copy_of(conn: psycopg.Connection[Any], original: str) -> None:
    """Clear the jobs if this database is a copy of `original`, and the login may. The schema may be old or absent."""
    if not scalar(conn, MAY_RECOGNIZE_COPY):
        return
    cleared = conn.execute("select mdm.clear_jobs() where mdm._original_database() = %s", (original,))
    if cleared.rowcount:  # confirm the pauses, or the installer would warn of them
        conn.execute("select mdm.pause_schedule(name, tenant_id) from mdm.v_job_schedule")
