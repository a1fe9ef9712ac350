-- Takes locked jobs out of the claim's way until their lock key or tenant limit is free: no claim looks at available_at infinity.
create or replace function mdm._park_jobs(p_ids bigint[], p_scope text)
returns void
language plpgsql
as $$
begin
  if cardinality(p_ids) > 0 then
    update mdm.aa_job j
    set available_at = 'infinity',
      due_at = coalesce(j.due_at, j.available_at),
      limited_by = mdm._limit_name(p_scope, j.tenant_id, case when p_scope = 'key' then j.lock_key else j.job_kind end)
    where j.id = any (p_ids);
  end if;
end
$$;

comment on function mdm._park_jobs(bigint[], text) is
  'Parks locked jobs behind their lock key (p_scope key) or tenant limit (p_scope tenant). Private.';
