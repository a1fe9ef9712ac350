-- Noticing that this database is a copy of one that runners serve, or was renamed. announce_runner records its name and
-- server in aa_job_served_name. In a copy, claim_job refuses until take_over_jobs or clear_jobs has been called.
--
-- Under the same name, only two facts together tell a copy from its original:
--
--                                              system identifier   the table's OID
--   failover, physical restore or snapshot     same                same
--   pg_upgrade                                 new                 same
--   dump, restored on its own server           same                new
--   dump or subscriber on another server       new                 new
--
-- An upgrade and a later restore would add up to the last line, so _record_server follows each single change.

-- Returns the server's system identifier, or NULL if the host withholds it. Then only the name tells a copy.
-- The owner's privilege counts, so that a superuser comes to the same verdict as a claim.
create or replace function mdm._system_id()
returns bigint
language plpgsql
stable
as $$
begin
  if not has_function_privilege(mdm._owner(), 'pg_catalog.pg_control_system()', 'execute') then
    return null;
  end if;
  return (select c.system_identifier from pg_catalog.pg_control_system() c);
exception
  when others then
    return null;
end
$$;

-- Returns the name of the original if this database is a copy, and otherwise NULL. It may be this database's own name.
create or replace function mdm._original_database()
returns text
language sql
stable
as $$
  select min(n.database_name)
  from mdm.aa_job_served_name n
  where n.database_name <> current_database()
    or case when n.table_oid <> n.tableoid then n.system_id <> mdm._system_id() end;
$$;

-- Brings an existing record up to date, unless this database is a copy. Writes aa_job_served_name.
-- A locked row is skipped, so that runners which start together do not wait for each other.
create or replace function mdm._record_server()
returns void
language plpgsql
as $$
declare
  c_system_id constant bigint := mdm._system_id();
begin
  update mdm.aa_job_served_name n
  set (system_id, table_oid) = (c_system_id, n.tableoid)
  where n.id = any (array(
    select o.id
    from mdm.aa_job_served_name o
    where case when (o.system_id, o.table_oid) is distinct from (c_system_id, o.tableoid)
      then mdm._original_database() is null end
    for no key update skip locked));
end
$$;

-- Says why a copy runs no jobs.
create or replace function mdm._describe_copy(p_original text)
returns text
language sql
stable
parallel safe
as $$
  select case
    when p_original = current_database() then format('database %s was loaded from another server', p_original)
    else format('database %s is a copy of %s, or was renamed', current_database(), p_original)
  end;
$$;

-- Returns what to do about a copy. The takeover comes first, because the reader may be recovering production.
create or replace function mdm._copy_remedy()
returns text
language sql
immutable
parallel safe
as $$
  select 'No job runs here until you decide, with the login that installed or loaded the schema. '
    'If this database replaces the original, stop the original''s workers, and run "select mdm.take_over_jobs()": '
    'its jobs, schedules and webhooks then go on. For staging or tests, run "select mdm.clear_jobs()": that deletes '
    'every job and run-time schedule, pauses the other schedules, and switches off the webhook endpoints. '
    'See docs/operate/copies.md#take-over-or-clear-the-jobs.';
$$;
