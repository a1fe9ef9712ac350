-- Pays for the work of a job that works for many tenants: see _work.sql. Writes aa_job_bucket.
create or replace function mdm.take_tokens(p_job_kind text, p_tenant_ids uuid[])
returns int[]
language plpgsql
as $$
declare
  v_lock_nos int[];
  v_unpaid int[];
begin
  select array_agg(mdm._lock_no_of_bucket(b.of_limit, b.scope, b.tenant_id))
  into v_lock_nos
  from mdm._buckets_of_work(p_job_kind, p_tenant_ids) b;
  if v_lock_nos is null then
    return null;
  end if;
  perform mdm._lock_buckets(v_lock_nos);

  -- The tenants' buckets decide first, so that a tenant without tokens uses up none of the kind's.
  with bucket as materialized (
    select b.*, (mdm._bucket(b.of_limit, b.scope, b.tenant_id)).o_available as tokens
    from mdm._buckets_of_work(p_job_kind, p_tenant_ids) b),
  paid as (
    select u.unit
    from (
      select generate_subscripts(p_tenant_ids, 1)
      except
      select unnest(b.units[b.tokens + 1:]) from bucket b where b.scope = 'tenant') u (unit)
    order by u.unit
    limit (select min(b.tokens) from bucket b where b.scope = 'kind'))
  select array(select generate_subscripts(p_tenant_ids, 1) except select p.unit from paid p order by 1)
  into v_unpaid;

  -- The units are no jobs, so each gets the ID 0.
  perform mdm._take_from_bucket(b.of_limit, b.scope, b.tenant_id, array_fill(0::bigint, array[n.paid]))
  from mdm._buckets_of_work(p_job_kind, p_tenant_ids) b
  cross join lateral (select count(*)::int from unnest(b.units) u (unit) where u.unit <> all (v_unpaid)) n (paid)
  where n.paid > 0;
  return v_unpaid;
end
$$;

comment on function mdm.take_tokens(text, uuid[]) is
  'For a kind''s own security definer functions. Takes a token of the kind''s rates for each unit of work. '
  'p_tenant_ids has the tenant of each unit, the most urgent first. Returns the positions of the units that got no '
  'token, or NULL if no rate applies. Call it once in a short transaction, because it locks the limits. Errors: '
  'MJ005 the isolation level is above READ COMMITTED.';
