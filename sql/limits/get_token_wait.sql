-- Coming back for each single token would cost more than the work. A bucket loses none while they gather for most of
-- the time within which a job has to start (see _rate_of), so that is added.
create or replace function mdm.get_token_wait(p_job_kind text, p_tenant_ids uuid[])
returns double precision
language plpgsql
stable
parallel safe
as $$
declare
  c_gathering_share constant float8 := 0.75;
  v_wait float8;
begin
  select coalesce(max(w.seconds) filter (where w.scope = 'kind'), min(w.seconds))
  into v_wait
  from (
    select b.scope, max(coalesce(
      date_part('epoch', t.o_ready_at - clock_timestamp()) + c_gathering_share * coalesce(t.o_start_seconds, 0),
      'infinity')) as seconds
    from mdm._buckets_of_work(p_job_kind, p_tenant_ids) b
    cross join lateral mdm._bucket(b.of_limit, b.scope, b.tenant_id) t
    where t.o_available = 0
    group by b.scope, b.tenant_id) w;
  return nullif(v_wait, 'infinity');
end
$$;

comment on function mdm.get_token_wait(text, uuid[]) is
  'For a kind''s own security definer functions. Returns in how many seconds to come back for the tokens that the '
  'kind, or else the first of these tenants, has run out of. Returns NULL if none is awaited.';
