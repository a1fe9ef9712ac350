-- Lets a confirmation show a signal's present value, and all the jobs that have it.
create or replace function mdm.explain_correction(p_job_id bigint, p_key text, p_limit int default 100)
returns table (job_id bigint, is_reached boolean, value jsonb)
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
  c_key constant text := coalesce((select i.signal from mdm._signal_items(p_job_id, p_key) i), p_key);
  v_tenant_id uuid;
begin
  perform mdm.require_isolation();
  select j.id, j.tenant_id, mdm._takes_correction(j, c_key),
    mdm._redact(s.value, (select k.redact from mdm.aa_job_kind k where k.job_kind = j.job_kind), 0)
  into job_id, v_tenant_id, is_reached, value
  from mdm.aa_job j
  cross join lateral (select a.wait_no from mdm.aa_job_wait a where a.job_id = j.id offset 0) w
  cross join lateral (
    select coalesce(i.outcome -> 'result', i.signal_value) as value, i.signal, i.status
    from mdm._item_states(j.id, w.wait_no) i
    where w.wait_no > 0
    offset 0) s
  where j.id = p_job_id and s.signal = c_key and s.status = 'done'
  order by w.wait_no desc
  limit 1;
  if not found then
    return;
  end if;
  return next;
  return query
    select o.id, (select mdm._takes_correction(j, c_key) from mdm.aa_job j where j.id = o.id), null::jsonb
    from (
      select j.id
      from mdm._signal_holders(c_key, v_tenant_id) h (id)
      cross join lateral (select a.id, a.status from mdm.aa_job a where a.id = h.id offset 0) j
      where j.id <> p_job_id
      order by j.status = 'done', j.id
      limit greatest(p_limit - 1, 0)) o;
end
$$;

comment on function mdm.explain_correction(bigint, text, int) is
  'Returns this job with the redacted value of a signal that it has received, followed by other jobs that have waited '
  'for that signal, up to p_limit rows. is_reached says whether a correction would reach the job, now or at its '
  'replay. Returns no rows if the job has not received the signal. p_key may be as job_workflow shows it.';
