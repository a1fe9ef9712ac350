-- Any job of a kind with a work_function does all its due work, so one due job is as good as many. They pile up while
-- only workers of some tenants serve the kind.
create or replace function mdm.drop_spare_jobs(p_job_kind text, p_keeps_one boolean, p_limit int)
returns int
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  c_now constant timestamptz := clock_timestamp();
  v_ids bigint[];
begin
  v_ids := array(
    select j.id
    from mdm.aa_job j
    where j.job_kind = p_job_kind
      and exists (select from mdm.aa_job_kind k where k.job_kind = p_job_kind and k.work_function is not null)
      and j.status = 'pending'
      and j.available_at <= c_now
      and j.tenant_id is null
      and j.lock_key is null
    order by j.priority, j.available_at, j.id
    offset p_keeps_one::int
    limit p_limit
    for update skip locked);
  if v_ids <> '{}' then
    perform mdm._erase_jobs(v_ids);
  end if;
  return cardinality(v_ids);
end
$$;

comment on function mdm.drop_spare_jobs(text, boolean, int) is
  'For a kind''s own security definer functions, if it has a work_function. Deletes up to p_limit of its due jobs that '
  'have no tenant, but not the oldest if p_keeps_one. Returns their number. Errors: MJ007 the kind''s cleanup '
  'function cannot be called.';
