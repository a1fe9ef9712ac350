-- Tells a worker that exits after an empty claim which unfinished jobs need an operator's attention.
create or replace function mdm.find_jobs_left(p_kinds text[], p_tenant_ids uuid[] default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_most_ids constant int := 20;
  c_now constant timestamptz := clock_timestamp();
  v_silent_runners text[];
  v_paused jsonb;
  v_held jsonb;
begin
  perform mdm.require_isolation();
  select jsonb_agg(jsonb_build_object('job_kind', k.job_kind, 'job_ids', p.ids[:c_most_ids],
    'has_more', cardinality(p.ids) > c_most_ids) order by k.job_kind)
  into v_paused
  from mdm.aa_job_kind k
  cross join lateral (
    select array_agg(f.id order by f.id) as ids
    from (
      select j.id
      from (
        select u.id, u.tenant_id from mdm._unparked_jobs(k.job_kind, mdm._times_until(c_now)) u
        union all
        select w.id, w.tenant_id from mdm._parked_jobs(k.job_kind) w) j
      where p_tenant_ids is null or j.tenant_id = any (p_tenant_ids)
      limit c_most_ids + 1) f) p
  where k.job_kind = any (p_kinds)
    and mdm._is_paused(k, c_now)
    and p.ids is not null;

  -- A runner counts as vanished only after a minute or more, but the end of its sessions shows at once.
  v_silent_runners := array(
    select v.runner_id from mdm._vanished_runners() v
    union
    select d.runner_id from mdm._disconnected_runners() d);
  select jsonb_agg(jsonb_build_object('runner_id', h.claimed_by, 'job_ids', h.ids[:c_most_ids],
    'has_more', cardinality(h.ids) > c_most_ids) order by h.claimed_by)
  into v_held
  from (
    select j.claimed_by, array_agg(j.id order by j.id) as ids
    from mdm._kinds_with_claims() k
    cross join lateral mdm._claimed_jobs(k.job_kind) j
    where v_silent_runners <> '{}'
      and k.job_kind = any (p_kinds)
      and j.claimed_by = any (v_silent_runners)
      and (p_tenant_ids is null or j.tenant_id = any (p_tenant_ids))
    group by j.claimed_by) h;
  return jsonb_build_object('paused', coalesce(v_paused, '[]'), 'held', coalesce(v_held, '[]'));
end
$$;

comment on function mdm.find_jobs_left(text[], uuid[]) is
  'Tells a worker that is about to exit which jobs of these kinds and tenants (NULL = all) it leaves behind. Returns '
  '{"paused": [...], "held": [...]}. The first list has an object for each paused job_kind with due jobs, and the '
  'second for each runner_id that has running jobs but is disconnected or has stopped reporting. Each object has up '
  'to 20 job_ids, and has_more if that is not all.';
