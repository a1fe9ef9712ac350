-- A job that is cancelled, or whose runner dies in the last attempt, leaves its import pending or running. The search
-- starts from the jobs: an import that never had one is left alone, because the platform may enqueue it later.
create or replace function mdm.settle_imports(p_job_ids bigint[] default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
-- An empty list would prove the predicate of every partial index, and one of them would be scanned.
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_job_ids bigint[] := coalesce(p_job_ids, mdm._dead_jobs('bulk_import'));
  v_ids uuid[] := array(
    with open_imports as materialized (
      select mdm._uuid_of(o.payload ->> 'import_id') as import_id
      from mdm._open_payloads('bulk_import', v_job_ids) o (payload)
    )
    select i.id
    from mdm.aa_job d
    join mdm.aa_import i on i.id = mdm._uuid_of(d.payload ->> 'import_id')
    where d.id = any (v_job_ids)
      and d.job_kind = 'bulk_import'
      and i.tenant_id = d.tenant_id
      and i.status in ('pending', 'running')
      and not exists (select from open_imports o where o.import_id = i.id));
  v_count int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{aa_import}');
  if p_job_ids is null then
    v_ids := array(select i.id from mdm.aa_import i where i.id = any (v_ids) for no key update skip locked);
  end if;
  update mdm.aa_import i
  set status = 'failed',
    error = coalesce(i.error, 'the import job ended without a result'),
    -- NULL: this pass has not started, so a replay starts it
    rows_total = case when i.status = 'running' then i.rows_total end,
    completed_at = clock_timestamp()
  where i.id = any (v_ids)
    and i.status in ('pending', 'running');
  get diagnostics v_count = row_count;

  -- The platform's own policies may hide other tenants' imports from a bound login.
  if p_job_ids is null and mdm.bound_tenants() is null then
    with deleted as (
      delete from mdm.aa_import_state s
      where not exists (select from mdm.aa_import i where i.id = s.import_id)
      returning s.import_id
    )
    delete from mdm.aa_import_link l
    where l.import_id = any (array(select d.import_id from deleted d));
  end if;
  return v_count;
end
$$;

comment on function mdm.settle_imports(bigint[]) is
  'Cleanup function of bulk_import. Marks the imports of these jobs (NULL: all dead jobs) as failed unless '
  'another job covers them, and returns their number. A replay resumes the import. With NULL, it also removes the '
  'state of deleted imports.';
