-- Releases many jobs at once, such as rate-limited jobs or those that a stopping worker has not started.
create or replace function mdm.release_jobs(
  p_job_ids bigint[],
  p_lease_nos bigint[],
  p_retry_afters interval[] default null)
returns setof bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_locked record;
begin
  if cardinality(p_retry_afters) <> cardinality(p_job_ids) then
    perform mdm._raise('MJ005',
      format('%s job ids but %s delays', cardinality(p_job_ids), cardinality(p_retry_afters)), null,
      'Pass one delay for each job id, or NULL for none.');
  end if;
  v_locked := mdm._lock_leased_many(p_job_ids, p_lease_nos, p_retry_afters);
  perform mdm._release_locked(v_locked.o_ids, v_locked.o_retry_afters, null);
  return query
    select l.id
    from unnest(v_locked.o_ids) l (id);
end
$$;

comment on function mdm.release_jobs(bigint[], bigint[], interval[]) is
  'Applies release_job to many jobs and returns the ids accepted; a job whose lease is lost is skipped. '
  'p_retry_afters has one delay per job. Raises MJ005 if the arrays differ in length.';
