-- Deletes the old rows of the tables that have a retention.
--
-- Rows that are still needed stay whatever their age, and there may be millions. So a purge function looks at one batch
-- of keys after p_after, and returns how many rows it deleted and where to continue. NULL starts over.

-- Deletes the old entries about deleted jobs from one batch of the audit log.
-- Entries about existing jobs stay, for their history and for the invariant audit_row_missing. That invariant also
-- needs the changes of settings, so only entries about jobs are ever deleted.
create or replace function mdm._purge_audit_log(
  p_before timestamptz,
  p_after text,
  p_limit int,
  out o_deleted int,
  out o_after text)
returns record
language plpgsql
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  v_after bigint := coalesce(p_after::bigint, 0);
begin
  perform mdm.require_visible_rows(p_delete => '{aa_audit_log}');
  with batch as materialized (
    select a.id, a.occurred_at,
      case when a.object_type = 'job' and a.object_id ~ '^[0-9]{1,18}$' then a.object_id::bigint end as job_id
    from mdm.aa_audit_log a
    where a.id > v_after
    order by a.id
    limit p_limit),
  deleted as (
    delete from mdm.aa_audit_log a
    where a.id = any (array(
      select b.id
      from batch b
      where b.occurred_at < p_before
        and b.job_id is not null
        and not exists (select from mdm.aa_job j where j.id = b.job_id)))
    returning a.id)
  select (select count(*) from deleted),
    case when count(*) = p_limit and min(b.occurred_at) < p_before then max(b.id) end
  into o_deleted, o_after
  from batch b;
end
$$;

-- Purges the next batch of a table that has a retention, and returns the number of deleted rows.
-- A tenant-bound login would take other tenants' jobs for deleted ones, so it purges nothing.
create or replace function mdm._purge_table(p_table_name text, p_limit int)
returns int
language plpgsql
as $$
declare
  v_setting mdm.aa_job_retention;
  v_deleted int;
  v_after text;
begin
  select r.*
  into v_setting
  from mdm.aa_job_retention r
  where r.table_name = p_table_name
  for no key update skip locked;
  if v_setting.retention is null or mdm.bound_tenants() is not null or not mdm._may_have_retention(p_table_name) then
    return 0;
  end if;
  execute format('select p.o_deleted, p.o_after from mdm.%I($1, $2, $3) p', v_setting.purge_function)
  into v_deleted, v_after
  using clock_timestamp() - v_setting.retention, v_setting.resume_after, p_limit;
  if mdm.bound_tenants() is not null then
    raise exception using errcode = 'MJ007', message = format('%s was bound to tenants during the purge', session_user),
      hint = 'Nothing was deleted. Run maintenance with a login that is not bound to tenants.';
  end if;
  update mdm.aa_job_retention r
  set resume_after = v_after
  where r.table_name = p_table_name
    and r.resume_after is distinct from v_after;
  return v_deleted;
end
$$;
