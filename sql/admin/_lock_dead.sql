-- The dead jobs that a filter of replay_jobs and discard_jobs names, in the order of id, at most p_limit. Rows that another session
-- holds are passed over: two administrators at work do not wait for each other.
create or replace function mdm._lock_dead(p_filter jsonb, p_limit int)
returns setof mdm.aa_job
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_filter jsonb := mdm._read_bulk_filter(p_filter,
    array['job_kind', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error']);
begin
  if p_limit not between 1 and 10000 then
    perform mdm._raise('MJ005', format('p_limit is %s', p_limit), null, 'p_limit must be between 1 and 10000.');
  end if;

  return query
    select j.*
    from mdm.aa_job j
    where j.id = any (array(select f.id from mdm.find_jobs('dlq') f (id)))
      and j.status = 'dlq'
      and mdm._fits_filter(j, v_filter)
    order by j.id
    limit p_limit
    for update skip locked;
end
$$;

comment on function mdm._lock_dead(jsonb, int) is
  'Locks the dead jobs that match a filter, skipping locked ones. Raises MJ005 for an invalid filter and MJ006 for an '
  'empty one. Private.';
