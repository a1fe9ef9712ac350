-- Uploads that nobody will import any more (S2.2): a job that died without a word (its runner was killed with the last attempt, or it was
-- stopped) leaves "running" or "pending" behind. Driven by the jobs: an upload that never had one is left alone, an existing platform may
-- enqueue it later.
create or replace function mdm.settle_imports(p_job_ids bigint[] default null)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
-- an empty list would prove the predicate of every partial index, and one of them would be walked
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
  if p_job_ids is null then
    v_ids := array(select i.id from mdm.aa_import i where i.id = any (v_ids) for no key update skip locked);
  end if;
  update mdm.aa_import i
  set status = 'failed',
    error = coalesce(i.error, 'the import job ended without a result'),
    -- NULL: this pass has not begun, a replay begins it
    rows_total = case when i.status = 'running' then i.rows_total end,
    completed_at = clock_timestamp()
  where i.id = any (v_ids)
    and i.status in ('pending', 'running');
  get diagnostics v_count = row_count;
  return v_count;
end
$$;

comment on function mdm.settle_imports(bigint[]) is
  'Cleanup function of bulk_import. Marks the imports of these jobs (NULL: all dead jobs) as failed unless another job covers them, and '
  'returns their number. A replay resumes the import.';
