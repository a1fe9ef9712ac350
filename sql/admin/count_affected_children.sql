-- Lets a confirmation say all that an action will change.
create or replace function mdm.count_affected_children(p_action text, p_job_ids bigint[])
returns bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_job_ids constant bigint[] := array(
    select j.id
    from mdm.aa_job j
    where j.id = any (array(
      select case p_action when 'stop' then mdm._latest_job(g.id) else g.id end from unnest(p_job_ids) g (id))));
begin
  perform mdm.require_isolation();
  if (p_action in ('stop', 'discard', 'replay')) is not true then
    raise exception using errcode = 'MJ005', message = format('unknown action %L', p_action),
      hint = 'Use stop, discard or replay.';
  end if;
  return coalesce(cardinality(mdm._array_except(
    case p_action
      when 'replay' then mdm._replayed_descendants(c_job_ids)
      else mdm._unfinished_descendants(c_job_ids)
    end, c_job_ids)), 0);
end
$$;

comment on function mdm.count_affected_children(text, bigint[]) is
  'Returns how many other jobs the action stop or discard on these workflows would cancel, or the action replay would '
  'replay. It counts their descendants at all levels. Raises MJ005 for another action.';
