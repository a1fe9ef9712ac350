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
    select j.id, n.reason, n.detail, jsonb_strip_nulls(n.details)
    from mdm.aa_job j
    cross join lateral (
      select a.* from mdm._notes_on_replay(j, c_sorted_ids) a
      union all
      select 'members dead', m.*
      from mdm._dead_members(j.id, c_sorted_ids) m
      where (select true from mdm.aa_job_wait w where w.job_id = j.id and w.wait_no = 0)) n
    where j.id = any (c_sorted_ids)
    union all
    select u.job_id, 'work undone', u.detail, jsonb_strip_nulls(u.details)
    from mdm._undone_ancestors(c_sorted_ids) u
    order by 1;
end
$$;

comment on function mdm.explain_replay(bigint[]) is
  'Returns warnings about replaying these jobs, and the children that would be replayed with them. reason is "created '
  'anew" if children cannot be replayed and so start from the beginning (details has child_ids), "work undone" if '
  'on_death has run or is under way (on_death, reaction_ids) for the job or for one above it (ancestor_id), or '
  '"failure stays" if a failed wait is not repeated. It is "parent dead" (parent_id), "callback dead" (callback_id) or '
  '"members dead" (member_id) if such a job is dead or cancelled, and not among them. Jobs that cannot be replayed are '
  'left out.';
