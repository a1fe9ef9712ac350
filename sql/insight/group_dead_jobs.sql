-- Thousands of dead jobs are a few decisions: one for each kind and sort of error.
create or replace function mdm.group_dead_jobs(p_filter jsonb default '{}')
returns table (jobs bigint, job_kind text, similar_error text, tenants bigint, first_at timestamptz, last_at timestamptz, last_job_id bigint)
language plpgsql
volatile
parallel unsafe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  c_rows constant int := 10000;
  v_filter jsonb := mdm._read_filter(coalesce(p_filter, '{}'),
    array['job_kind', 'tenant', 'tenant_id', 'completed_after', 'completed_before', 'last_error', 'similar_error']);
begin
  return query
    select count(*), g.job_kind, g.error, count(distinct g.tenant_id), min(g.completed_at), max(g.completed_at), max(g.id)
    from (
      select j.id, j.job_kind, j.tenant_id, j.completed_at, mdm._blank_error(j.last_error) as error
      from mdm._walk_jobs('dlq', v_filter ->> 'job_kind', null, null, c_rows) w (job_id)
      join mdm.aa_job j on j.id = w.job_id
      where mdm._fits_filter(j, v_filter)) g
    group by g.job_kind, g.error
    order by count(*) desc, max(g.id) desc;
end
$$;

comment on function mdm.group_dead_jobs(jsonb) is
  'Groups the latest 10,000 dead jobs by kind and error, ignoring addresses, IDs and numbers in the error. p_filter takes the keys of replay_jobs, except "all". Pass a group''s job_kind and similar_error to replay_jobs or discard_jobs to act on it. Raises MJ005 for an invalid filter.';
