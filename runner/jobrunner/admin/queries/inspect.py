"""The database calls of `jobrunner doctor`. Most read only catalogs and statistics views."""

from datetime import datetime
from typing import Final, NamedTuple

from jobrunner.db.call import Call, Rows, value

LARGE_TABLE_BYTES: Final = 2**30
MANY_PRIVATE_FUNCTIONS: Final = 50  # our roles, and writers of entities, need about a dozen for views and triggers


class Login(NamedTuple):
    """The login, the database and the server."""

    role: str
    database: str
    version_num: int
    version: str
    encoding: str
    superuser: bool
    backend_pid: int
    clock: datetime
    read_only: bool


def login() -> Call[Login]:
    """Return the login, the database and the server, with the server's time."""
    return Call(
        """select current_user::text, current_database()::text, current_setting('server_version_num')::int,
             current_setting('server_version'), current_setting('server_encoding'),
             (select r.rolsuper from pg_catalog.pg_roles r where r.rolname = current_user),
             pg_backend_pid(), clock_timestamp(), pg_is_in_recovery()""",
        lambda rows: Login._make(rows[0]),
    )


def is_standby() -> Call[bool]:
    """Return whether the server is a standby, to which every runner seems silent."""
    return Call("select pg_catalog.pg_is_in_recovery()", value)


def session_tracking() -> Call[Rows]:
    """Return what recovery relies on: this session's process ID and idle timeout, and whether it may list sessions."""
    return Call(
        """select pg_backend_pid(), current_setting('idle_session_timeout'),
             (select pg_catalog.has_function_privilege(p.proowner, 'pg_catalog.pg_stat_get_activity(int)', 'execute')
              from pg_catalog.pg_proc p
              where p.pronamespace = to_regnamespace('mdm') and p.proname = 'recover_stale_jobs'
              limit 1)""",
        list,
    )


def slow_recoveries(*, early: bool) -> Call[Rows]:
    """Return the kinds whose jobs wait over 15 minutes after a crash, with the wait, longest first.

    `early` says whether early recovery is possible. A schema that awaits its upgrade has no idempotent kinds.
    """
    return Call(
        """select k.job_kind, k.stale_ttl
           from mdm.v_job_kind k
           where k.stale_ttl > interval '15 minutes'
             and not (%(early)s and to_jsonb(k) @> '{"idempotent": true}')
           order by k.stale_ttl desc, k.job_kind""",
        list,
        {"early": early},
    )


def kinds_in_use() -> Call[Rows]:
    """Return the kinds that have unfinished or dead jobs."""
    return Call(
        """select k.job_kind
           from mdm.v_job_counts k
           where exists (
             select
             from unnest(array['due', 'later', 'running', 'dlq']) p (place)
             where mdm.count_jobs(k.job_kind, p.place, 1) > 0)""",
        list,
    )


def roles() -> Call[Rows]:
    """Return the roles of the package: the name, whether the server has it, and whether the login has its rights."""
    return Call(
        """select w.name, r.oid is not null, coalesce(pg_catalog.pg_has_role(current_user, r.oid, 'usage'), false)
           from unnest(array['mdm_admin', 'mdm_indexer', 'mdm_monitor', 'mdm_owner', 'mdm_producer', 'mdm_worker'])
             as w (name)
           left join pg_catalog.pg_roles r on r.rolname = w.name
           order by 1""",
        list,
    )


def wrong_grants(routines: list[str]) -> Call[Rows]:
    """Return what is wrong with the grants: `routines` that everybody may call, roles without their functions.

    An application may overload one of our names. So a name is reported only if all of its functions are public.
    """
    return Call(
        """select 'everybody may call ' || p.proname
           from pg_catalog.pg_proc p
           where p.pronamespace = to_regnamespace('mdm')
             and p.proname = any (%(routines)s)
             and p.proname not in ('job_schema_version', 'require_isolation', 'require_visible_rows',
               'folded_query', 'folded_vector', '_fold_text', '_folded_text_vector', '_spellings_of_word',
               '_strip_html', 'narrow_tenants', 'try_finish_job', 'visible_tenants')
           group by p.proname
           having bool_and(pg_catalog.has_function_privilege('public', p.oid, 'execute'))
           union all
           select w.role || ' may not call ' || w.name
           from (values ('mdm_producer', 'enqueue_job'), ('mdm_worker', 'claim_job'), ('mdm_worker', 'finish_job'),
             ('mdm_admin', 'replay_job'), ('mdm_admin', 'discard_job'), ('mdm_monitor', 'job_metrics')) w (role, name)
           join pg_catalog.pg_proc p on p.proname = w.name and p.pronamespace = to_regnamespace('mdm')
           where to_regrole(w.role) is not null and to_regproc('mdm._no_roles') is null
             and p.proowner = to_regrole('mdm_owner')
             and not pg_catalog.has_function_privilege(to_regrole(w.role), p.oid, 'execute')
           union all
           select 'tenants are not isolated'
           from pg_catalog.pg_class c
           where c.oid = to_regclass('mdm.aa_job')
             and c.relforcerowsecurity
             and exists (
               select from pg_catalog.pg_policy p
               where p.polrelid = c.oid and p.polname = 'aa_job_all' and 0 = any (p.polroles))
           union all
           select 'tenants are not isolated'
           from pg_catalog.pg_class c
           where c.oid = to_regclass('mdm.aa_job')
             and not c.relforcerowsecurity
             and not exists (
               select from pg_catalog.pg_constraint k
               where k.conrelid = to_regclass('mdm.aa_principal_tenant') and k.conname = 'tenants_are_isolated')
           union all
           select w.role || ' may not use schema mdm'
           from unnest(array['mdm_producer', 'mdm_worker', 'mdm_admin', 'mdm_monitor']) as w (role)
           where to_regrole(w.role) is not null and to_regproc('mdm._no_roles') is null
             and not pg_catalog.has_schema_privilege(to_regrole(w.role), to_regnamespace('mdm'), 'usage')
           order by 1""",
        list,
        {"routines": routines},
    )


def intruders(routines: list[str]) -> Call[Rows]:
    """Return what lets a login act as an owner of the schema, although its role does not say so, and the remedy."""
    return Call(
        """select 'mdm_indexer is a member of mdm_platform',
             'upgrade every database of this server, and then end that membership: '
               'see docs/explanation/roles.md#several-databases-on-one-server'
           from pg_catalog.pg_auth_members m
           where m.roleid = to_regrole('mdm_platform')
             and m.member = to_regrole('mdm_indexer')
             and to_regproc('mdm._no_roles') is null
           union
           select concat(p.oid::regprocedure, ' belongs to ', p.proowner::regrole,
             ' and can be taken for a function of the package'),
             'if it is yours, rename it or move it to another schema; otherwise find out who created it'
           from pg_catalog.pg_proc p
           join pg_catalog.pg_proc o on o.proname = p.proname and o.pronamespace = p.pronamespace
           where p.pronamespace = to_regnamespace('mdm')
             and p.proowner <> to_regrole('mdm_owner')
             and o.proowner = to_regrole('mdm_owner')
             and o.proname = any (%(routines)s)
             and (p.provariadic <> 0 or int4range(p.pronargs - p.pronargdefaults, p.pronargs, '[]')
               && int4range(o.pronargs - o.pronargdefaults, o.pronargs, '[]'))
           order by 1""",
        list,
        {"routines": routines},
    )


def isolation_problems() -> Call[Rows]:
    """Return why logins that should be bound to tenants are not restricted, and the remedy."""
    return Call("select problem, remedy from mdm.isolation_problems()", list)


def other_writers() -> Call[Rows]:
    """Return the roles, apart from our owners, that may write the queue's tables or bindings, with those tables.

    The bindings count only if they are in our stand-ins, because a platform decides who writes its own tables.
    """
    return Call(
        """with ours as (
             select c.oid, c.relname, c.relowner, c.relacl
             from pg_catalog.pg_class c
             where c.relnamespace = to_regnamespace('mdm')
               and c.relkind = 'r'
               and (c.relname ~ '^aa_(job|schema)(_|$)'
                 or (c.relname in ('aa_principal', 'aa_principal_tenant')
                   and pg_catalog.obj_description(c.oid, 'pg_class') like '%stand-in%'))),
           writer as (
             select a.grantee, t.relname
             from ours t
             cross join lateral (
               select t.relacl
               union all
               select c.attacl from pg_catalog.pg_attribute c where c.attrelid = t.oid) g (acl)
             cross join lateral pg_catalog.aclexplode(g.acl) a
             where a.grantee <> t.relowner
               and a.privilege_type in ('INSERT', 'UPDATE', 'DELETE', 'TRUNCATE', 'TRIGGER'))
           select case w.grantee when 0 then 'public' else w.grantee::regrole::text end,
             array_agg(distinct w.relname::text order by w.relname::text)
           from writer w
           where pg_catalog.pg_get_userbyid(w.grantee) not in ('mdm_owner', 'mdm_platform')
             and w.grantee <> (select t.relowner from ours t where t.relname = 'aa_job')
           group by w.grantee
           order by 1""",
        list,
    )


def other_readers() -> Call[Rows]:
    """Return the roles that were granted whole tables of the queue, with those tables.

    `grant select on all tables` does that by accident. Deliberate grants are left out: those on some columns, and
    those to a named role on only the two tables that have a tenant policy. So is the schema's owner, if the installer
    has admitted it: `mdm._admitted_roles` has the same test.
    """
    return Call(
        """select case a.grantee when 0 then 'public' else a.grantee::regrole::text end,
             array_agg(distinct c.relname::text order by c.relname::text)
           from pg_catalog.pg_class c
           cross join lateral pg_catalog.aclexplode(c.relacl) a
           where c.relnamespace = to_regnamespace('mdm')
             and c.relkind = 'r'
             and c.relname ~ '^aa_job(_|$)'
             and a.privilege_type = 'SELECT'
             and pg_catalog.pg_get_userbyid(a.grantee) not in ('mdm_owner', 'mdm_platform')
             and (a.grantee = 0 or not pg_catalog.pg_has_role(a.grantee, c.relowner, 'member'))
             and (select bool_and(m.privilege_type = 'REFERENCES')
               from pg_catalog.pg_class v
               join pg_catalog.pg_namespace n on n.oid = v.relnamespace and n.nspowner = a.grantee
               join lateral pg_catalog.aclexplode(v.relacl) m on m.grantee = a.grantee
               where v.relnamespace = c.relnamespace and v.relname = '_all_jobs') is not true
           group by a.grantee
           having a.grantee = 0 or bool_or(c.relname not in ('aa_job', 'aa_job_schedule'))
           order by 1""",
        list,
    )


def other_callers(routines: list[str]) -> Call[Rows]:
    """Return the roles that were granted many private ones of our `routines`, as by `on all functions`, and how many.

    Functions that came with a later upgrade lack the grant. `wrong_grants` reports PUBLIC.
    """
    return Call(
        """select a.grantee::regrole::text, count(distinct p.oid)
           from pg_catalog.pg_proc p
           cross join lateral pg_catalog.aclexplode(p.proacl) a
           where p.pronamespace = to_regnamespace('mdm')
             and p.proname = any (%(routines)s)
             and starts_with(p.proname, '_')
             and a.grantee <> 0
             and not pg_catalog.pg_has_role(a.grantee, p.proowner, 'member')
           group by a.grantee
           having count(distinct p.oid) >= %(many)s
           order by 1""",
        list,
        {"routines": routines, "many": MANY_PRIVATE_FUNCTIONS},
    )


def writers_of_all_data() -> Call[Rows]:
    """Return the logins that can write every table through pg_write_all_data, and cannot act as our owner anyway."""
    return Call(
        """select r.oid::regrole::text
           from pg_catalog.pg_roles r
           join pg_catalog.pg_class j on j.oid = to_regclass('mdm.aa_job')
           where r.rolcanlogin
             and pg_catalog.pg_has_role(r.oid, 'pg_write_all_data', 'member')
             and not pg_catalog.pg_has_role(r.oid, j.relowner, 'member')
             and pg_catalog.has_database_privilege(r.oid, current_database(), 'connect')
           order by 1""",
        list,
    )


def free_indexers() -> Call[Rows]:
    """Return the logins that build indexes and could act as the owner, since no event triggers limit their DDL."""
    return Call(
        """select r.rolname::text
           from pg_catalog.pg_roles r
           where r.rolcanlogin
             and pg_catalog.pg_has_role(r.oid, to_regrole('mdm_indexer'), 'member')
             and not pg_catalog.pg_has_role(r.oid, to_regrole('mdm_owner'), 'member')
             and to_regproc('mdm.lock_index_builds') is not null
             and 2 > (
               select count(*)
               from pg_catalog.pg_event_trigger e
               where e.evtname in ('mdm_refuse_other_ddl', 'mdm_refuse_other_tables')
                 and e.evtenabled = 'A')
           order by 1""",
        list,
    )


def old_ddl_triggers() -> Call[Rows]:
    """Return the event trigger that allows no tenant in an index, if an upgrade could not replace it."""
    return Call(
        """select e.evtname::text
           from pg_catalog.pg_event_trigger e
           join pg_catalog.pg_proc p on p.oid = e.evtfoid
           where e.evtname = 'mdm_refuse_other_ddl'
             and strpos(p.prosrc, ', tenant_id, id') = 0""",
        list,
    )


def large_tables_without_retention() -> Call[Rows]:
    """Return the large stand-in tables that keep their rows forever: name, and size with a unit."""
    return Call(
        """select table_name, pg_size_pretty(size_bytes)
           from mdm.table_retention()
           where retention is null and size_bytes >= %(large)s""",
        list,
        {"large": LARGE_TABLE_BYTES},
    )


def storage() -> Call[Rows]:
    """Return how mdm.aa_job is vacuumed: autovacuum, track_counts, the table's options, its dead and live rows."""
    return Call(
        """select current_setting('autovacuum')::boolean, current_setting('track_counts')::boolean,
             coalesce((select jsonb_object_agg(o.option_name, o.option_value)
               from pg_catalog.pg_options_to_table(c.reloptions) o), '{}'),
             coalesce(pg_catalog.pg_stat_get_dead_tuples(c.oid), 0),
             coalesce(pg_catalog.pg_stat_get_live_tuples(c.oid), 0)
           from pg_catalog.pg_class c
           where c.oid = to_regclass('mdm.aa_job')""",
        list,
    )


def snapshot() -> Call[Rows]:
    """Return what holds back vacuum or null, and its warning."""
    return Call(
        """select t.holder, t.warning
           from (select jsonb_object_agg(a.pid, a.xact_start) from pg_catalog.pg_stat_activity a) s (started_at)
           left join mdm.oldest_transaction(s.started_at) t on true""",
        list,
    )


def cron() -> Call[Rows]:
    """Return pg_cron's active and inactive entries for the upkeep, and the errors of the last runs.

    Then whether a failed entry points to another database or port, as in a restored copy, and when one last ran.
    Raises UndefinedTable where pg_cron is not installed, InsufficientPrivilege where the login may not look.
    """
    return Call(
        """select coalesce(array_agg(j.jobname::text order by j.jobname)
               filter (where j.active and j.database = current_database()), '{}'),
             coalesce(array_agg(j.jobname::text order by j.jobname) filter (where not j.active), '{}'),
             string_agg(format('%s: %s', j.jobname, d.return_message), '; ' order by j.jobname)
               filter (where j.active and d.status = 'failed'),
             bool_or(j.database <> current_database() or j.nodeport <> current_setting('port')::int)
               filter (where j.active and d.status = 'failed'),
             max(d.ran_at) filter (where j.active and j.database = current_database())
           from cron.job j
           left join lateral (
             select r.status, r.return_message, coalesce(r.end_time, r.start_time) as ran_at
             from cron.job_run_details r
             where r.jobid = j.jobid
             order by r.runid desc
             limit 1) d on true
           where j.jobname in ('mdm_recover', 'mdm_schedules', 'mdm_cleanup', 'mdm_cleanup_jobs', 'mdm_trim_cron')""",
        list,
    )


def other_cron_database() -> Call[Rows]:
    """Return the other database in which pg_cron runs, if any. Its session shows that to logins without privileges."""
    return Call(
        """select a.datname::text
           from pg_catalog.pg_stat_activity a
           where a.application_name = 'pg_cron scheduler' and a.datname <> current_database()""",
        list,
    )


def replication() -> Call[Rows]:
    """Return whether the server is a standby, whether it has a physical one, and two settings.

    Without WAL senders, the server ignores synchronous_standby_names.
    """
    return Call(
        """select pg_catalog.pg_is_in_recovery(),
             exists (select from pg_catalog.pg_replication_slots s where s.slot_type = 'physical')
               or exists (
                 select from pg_catalog.pg_stat_replication r
                 where not exists (select from pg_catalog.pg_replication_slots s where s.active_pid = r.pid)),
             case current_setting('max_wal_senders') when '0' then ''
               else current_setting('synchronous_standby_names') end,
             current_setting('synchronous_commit')""",
        list,
    )
