-- Deletes the dead jobs that match a filter. It is a dry run by default.
create or replace function mdm.discard_jobs(
  p_filter jsonb,
  p_limit int default 1000,
  p_dry_run boolean default true,
  p_reason text default null,
  p_actor_principal_id uuid default null)
returns table (job_id bigint, outcome text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  v_ids bigint[] := mdm._lock_for_discard(p_filter, coalesce(p_limit, 1000));
begin
  perform mdm.require_isolation();
  if not coalesce(p_dry_run, true) then
    perform mdm._lock_descendants(v_ids);
    perform mdm._cancel_children(d.id, p_actor_principal_id) from unnest(v_ids) d (id) where mdm._is_workflow(d.id);
    perform mdm._react_to_cancel(
      array(select d.id from unnest(v_ids) d (id) where mdm._needs_repair(d.id)), p_actor_principal_id);
    perform mdm._delete_jobs(v_ids, p_reason, p_actor_principal_id);
  end if;
  return query
    select d.id, case when coalesce(p_dry_run, true) then 'would_discard' else 'discarded' end
    from unnest(v_ids) d (id);
end
$$;

comment on function mdm.discard_jobs(jsonb, int, boolean, text, uuid) is
  'Deletes up to p_limit (1 to 10,000) dead jobs that match p_filter, each as discard_job does. The filter is as in '
  'replay_jobs. This is a dry run unless p_dry_run is false. Outcomes: discarded, would_discard. Errors: MJ005 '
  'invalid filter; MJ006 empty filter without {"all": true}; MJ007 unusable cleanup_function; 55P03 a row that the '
  'cleanup needs is locked.';
