-- Tokens for work that is not begun are lost, so a kind takes ahead only what the rates soon regain.
create or replace function mdm.get_token_rate(p_job_kind text, p_tenant_id uuid)
returns double precision
language plpgsql
stable
parallel safe
as $$
begin
  return (
    select min(r.o_per_second)
    from mdm._buckets_of_work(p_job_kind, array[p_tenant_id]) b
    cross join lateral mdm._rate_of(b.of_limit, b.scope, b.tenant_id) r);
end
$$;

comment on function mdm.get_token_rate(text, uuid) is
  'For a kind''s own security definer functions. Returns the tokens per second of the slowest rate that applies to a '
  'tenant''s work, or NULL if none does.';
