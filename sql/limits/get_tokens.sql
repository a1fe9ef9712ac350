-- Lets a kind whose jobs work for many tenants choose work that take_tokens will pay for. Takes no lock.
create or replace function mdm.get_tokens(p_job_kind text, p_tenant_ids uuid[])
returns table (scope text, tenant_id uuid, tokens int, ready_at timestamptz)
language plpgsql
stable
parallel safe
as $$
begin
  return query
    select b.scope, b.tenant_id, min(t.o_available), max(coalesce(t.o_ready_at, 'infinity'))
    from mdm._buckets_of_work(p_job_kind, p_tenant_ids) b
    cross join lateral mdm._bucket(b.of_limit, b.scope, b.tenant_id) t
    where t.o_available is not null
    group by b.scope, b.tenant_id;
end
$$;

comment on function mdm.get_tokens(text, uuid[]) is
  'For a kind''s own security definer functions. Returns how many tokens the whole kind (scope kind) and each of these '
  'tenants (scope tenant) have, and from when they have one (infinity at a rate of 0). No row means no limit.';
