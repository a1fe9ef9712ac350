-- What jobs were to work on must not stay under way when they are deleted, or begin anew: nobody would find it afterwards. Their kinds know
-- what that is.
create or replace function mdm._abandon_work(p_job_ids bigint[])
returns void
language plpgsql
set enable_seqscan = off
-- an empty list would prove the predicate of every partial index, and one of them would be walked
set plan_cache_mode = force_generic_plan
-- below deadlock_timeout: whoever holds a row of the kind may wait for its job, which the caller holds
set lock_timeout = '500ms'
set jit = off
as $$
declare
  v_kind record;
begin
  for v_kind in
    select k.cleanup_function, array_agg(j.id order by j.id) as job_ids
    from mdm.aa_job j
    join mdm.aa_job_kind k on k.job_kind = j.job_kind
    where j.id = any (p_job_ids)
      and k.cleanup_function is not null
    group by k.job_kind, k.cleanup_function
    order by k.job_kind
  loop
    execute format('select %s($1)', mdm._find_hook(v_kind.cleanup_function, 'bigint[]', 'int')) using v_kind.job_ids;
  end loop;
end
$$;

comment on function mdm._abandon_work(bigint[]) is
  'Calls the cleanup function of each kind for these unfinished jobs. Raises 55P03 if a row that it needs is locked. '
  'Private.';
