-- The throughput against which a kind's backlog is measured.

-- Recent throughput of a kind. A busy kind is measured over its latest jobs only, which bounds the cost.
create or replace function mdm._completion_rate(p_job_kind text, p_since timestamptz)
returns double precision
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  c_jobs constant int := 1000;
begin
  return (
    select count(*) / greatest(0.001, date_part('epoch',
      clock_timestamp() - case when count(*) = c_jobs then min(d.completed_at) else p_since end))
    from (
      select j.completed_at
      from mdm.aa_job j
      where j.status = 'done' and j.job_kind = p_job_kind and j.completed_at >= p_since
      order by j.completed_at desc
      limit c_jobs) d);
end
$$;

comment on function mdm._completion_rate(text, timestamptz) is
  'Returns done jobs per second since p_since, or over the latest 1,000 if there are more. Private.';
