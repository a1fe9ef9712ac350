-- The next jobs for search_jobs to examine. An idempotency key or a batch leads straight to its jobs.
create or replace function mdm._search_candidates(p_filter jsonb, p_before jsonb, p_rows int)
returns bigint[]
language plpgsql
stable
parallel safe
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  v_before_id bigint := coalesce((p_before ->> 2)::bigint, 9223372036854775807);
  v_key text := p_filter ->> 'idempotency_key';
  v_kind text := p_filter ->> 'job_kind';
  v_tenant_id uuid := (p_filter ->> 'tenant_id')::uuid;
  v_batch_id bigint := (p_filter ->> 'batch')::bigint;
  v_kinds text[] := array(select k.job_kind from mdm.aa_job_kind k where v_kind is null or k.job_kind = v_kind);
  v_priority int := coalesce((p_before ->> 0)::int, -2147483648);
  v_at timestamptz := coalesce((p_before ->> 1)::timestamptz, '-infinity');
begin
  if v_batch_id is not null then
    return array(
      select m.id
      from mdm._batches() b
      cross join unnest(b.member_ids) m (id)
      where b.job_id = v_batch_id
        and m.id < v_before_id
        -- A login that can see the callback can see the whole batch.
        and exists (select from mdm.aa_job c where c.id = v_batch_id)
      order by m.id desc
      limit p_rows);
  elsif v_key is not null then
    -- The key's index begins with the tenant and the kind, so probe it for each pair.
    return array(
      select f.id
      from (
        select j.id
        from mdm.aa_job j
        where j.tenant_id is null and j.job_kind = any (v_kinds) and j.idempotency_key = v_key
        union all
        select o.id
        from mdm.aa_tenant t
        cross join lateral (
          select j.id
          from mdm.aa_job j
          where j.tenant_id = t.id and j.job_kind = any (v_kinds) and j.idempotency_key = v_key
          offset 0) o
        where v_tenant_id is null or t.id = v_tenant_id
        offset 0) f
      where f.id < v_before_id
      order by f.id desc
      limit p_rows);
  elsif p_filter ? 'delayed' then
    -- Skips the due jobs inside the index, without reading their rows.
    return array(
      select d.id
      from unnest(v_kinds) k (job_kind)
      cross join lateral (
        select j.id, j.priority, j.available_at
        from mdm.aa_job j
        where j.status = 'pending' and j.job_kind = k.job_kind
          and j.available_at > statement_timestamp() and j.available_at < 'infinity'
          and (j.priority, j.available_at, j.id) > (v_priority, v_at, v_before_id)
        order by j.priority, j.available_at, j.id
        limit p_rows) d
      order by d.priority, d.available_at, d.id
      limit p_rows);
  end if;
  return array(
    select w.id
    from mdm._page_job_ids((p_filter ->> 'status')::mdm.job_status, v_kind, v_tenant_id, p_before, p_rows) w (id));
end
$$;

comment on function mdm._search_candidates(jsonb, jsonb, int) is
  'Returns the IDs of up to p_rows jobs after the key p_before that could match a search, in result order. Private.';
