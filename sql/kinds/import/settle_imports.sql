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
  v_job_ids bigint[] := p_job_ids;
  v_min_result int := 0;
  v_last_jobs jsonb;  -- by import
  v_ids uuid[];
  v_count int;
begin
  perform mdm.require_isolation();
  perform mdm.require_visible_rows(p_update => '{aa_import}');
  if p_job_ids is null then
    select d.o_ids, d.o_min_result into v_job_ids, v_min_result from mdm._take_dead_jobs('bulk_import') d;
  end if;
  select array_agg(d.id), jsonb_object_agg(mdm._uuid_of(d.payload ->> 'import_id'), d.id order by d.completed_at)
  into v_job_ids, v_last_jobs
  from mdm.aa_job d
  where d.id = any (v_job_ids)
    and d.job_kind = 'bulk_import'
    and (
      select i.tenant_id = d.tenant_id and i.status in ('pending', 'running')
      from mdm.aa_import i
      where i.id = mdm._uuid_of(d.payload ->> 'import_id'));
  v_ids := mdm._abandoned_objects('bulk_import', 'import_id', v_job_ids, p_job_ids);
  if p_job_ids is null then
    v_ids := array(select i.id from mdm.aa_import i where i.id = any (v_ids) for no key update skip locked);
  end if;
  with failed as (
    update mdm.aa_import i
    set status = 'failed',
      error = mdm.cut_bytes(mdm._describe_abandonment(i, (v_last_jobs ->> i.id::text)::bigint), 8192),
      -- NULL: this pass has not started, so a replay starts it
      rows_total = case when i.status = 'running' then i.rows_total end,
      completed_at = clock_timestamp()
    where i.id = any (v_ids)
      and i.status in ('pending', 'running')
    returning i.id
  )
  select array_agg(f.id), count(*) into v_ids, v_count from failed f;
  perform mdm._forget_plain_columns(f.id) from unnest(v_ids) f (id);

  -- The platform's own policies may hide other tenants' imports from a bound login.
  if p_job_ids is null and mdm.bound_tenants() is null then
    perform mdm._forget_deleted_imports();
  end if;
  return greatest(v_count, v_min_result);
end
$$;

comment on function mdm.settle_imports(bigint[]) is
  'Cleanup function of bulk_import. Marks the imports of these jobs as failed unless another job covers them, and '
  'returns their number. A replay resumes the import. With NULL, it takes the next batch of dead jobs, and returns at '
  'least 500 if it should be called again. It then also removes the state of some deleted imports.';
