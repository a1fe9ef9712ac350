-- Whether a job is one that a filter of _read_filter names. Plain SQL, so that the planner puts it into the query that asks.
create or replace function mdm._fits_filter(p_job mdm.aa_job, p_filter jsonb)
returns boolean
language sql
stable
parallel safe
as $$
  select (p_filter -> 'job_kind' is null or (p_job).job_kind = p_filter ->> 'job_kind')
    and (p_filter -> 'status' is null or (p_job).status::text = p_filter ->> 'status')
    and (p_filter -> 'tenant_id' is null or (p_job).tenant_id is not distinct from (p_filter ->> 'tenant_id')::uuid)
    and (p_filter -> 'completed_after' is null or (p_job).completed_at >= (p_filter ->> 'completed_after')::timestamptz)
    and (p_filter -> 'completed_before' is null or (p_job).completed_at < (p_filter ->> 'completed_before')::timestamptz)
    and (p_filter -> 'last_error' is null or strpos((p_job).last_error, p_filter ->> 'last_error') > 0)
    and (p_filter -> 'similar_error' is null or mdm._blank_error((p_job).last_error) = mdm._blank_error(p_filter ->> 'similar_error'));
$$;

comment on function mdm._fits_filter(mdm.aa_job, jsonb) is
  'Returns whether a job matches a filter. Private.';
