-- Completes get_job, whose result is released. It leaves out the keys of signals, with which a producer could answer.
create or replace function mdm.get_job_wait(p_job_id bigint)
returns jsonb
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
  c_sample constant int := 1000;  -- a page of get_jobs may have many large waits
begin
  perform mdm.require_isolation();
  return (
    select to_jsonb(d) - 'wait_no' || jsonb_build_object(
      'children', c.children, 'children_ended', c.ended, 'estimated', w.size > c_sample)
    from mdm._open_wait(p_job_id) d
    cross join lateral (
      select o.wait_no, o.size, least(o.size, c_sample) as sampled
      from mdm.aa_job_wait o
      where o.job_id = p_job_id and o.state = 'open') w
    cross join lateral (
      select count(i.child_id) * w.size / greatest(w.sampled, 1),
        count(i.child_id) filter (where i.status not in ('pending', 'running')) * w.size / greatest(w.sampled, 1)
      from generate_series(1, w.sampled) s (n)
      cross join lateral (
        select t.child_id, t.status
        from mdm._item_states(p_job_id, w.wait_no) t
        where t.place = s.n::bigint * w.size / w.sampled
        offset 0) i) c (children, ended));
end
$$;

comment on function mdm.get_job_wait(bigint) is
  'Returns what a workflow or the callback of a batch is waiting for, or NULL. The keys are name, waits_for and '
  'deadline as in job_wait, children (the jobs in this wait), children_ended (those that are done, dead, cancelled or '
  'deleted) and estimated (the counts come from a sample, because the wait has more than 1,000 items).';
