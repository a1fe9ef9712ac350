-- Lets a confirmation warn of what a replay will not put right.
create or replace function mdm.explain_replay(p_job_ids bigint[])
returns table (job_id bigint, reason text, detail text, details jsonb)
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
  c_job_ids constant bigint[] := mdm._replayed_descendants(array(
    select j.id from mdm.aa_job j where j.id = any (p_job_ids) and mdm._is_replayable(j) is true));
  c_sorted_ids constant bigint[] := array(select g.id from unnest(c_job_ids) g (id) order by g.id);
begin
  perform mdm.require_isolation();
  return query
    select j.id, n.reason, n.detail, jsonb_strip_nulls(jsonb_build_object('parent_id', n.parent_id))
    from mdm.aa_job j
    cross join lateral mdm._replay_notes(j, c_sorted_ids) n
    where j.id = any (c_sorted_ids)
    order by j.id;
end
$$;

comment on function mdm.explain_replay(bigint[]) is
  'Returns warnings about replaying these jobs, and the children that would be replayed with them. reason is "failure '
  'stays" if a failed wait is not repeated, "work undone" if on_death may have run, or "parent dead" if a dead or '
  'cancelled parent is not among them; details then has its parent_id. Jobs that cannot be replayed are left out.';
