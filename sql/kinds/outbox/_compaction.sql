-- Events with a dead delivery stay, and there may be millions. So this gives up after it has passed p_max_kept events
-- that it cannot delete, and returns where to continue. NULL means that it has reached p_before.
create or replace function mdm._delete_old_events(
  p_from timestamptz,
  p_before timestamptz,
  p_dead_before timestamptz,
  p_limit int,
  p_max_kept int,
  out o_deleted int,
  out o_from timestamptz)
returns record
language plpgsql
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_kept int := 0;
  v_size int;
  v_ids bigint[];
  v_last timestamptz;
  v_count int;
begin
  o_deleted := 0;
  o_from := coalesce(p_from, '-infinity');
  while o_deleted < p_limit and v_kept < p_max_kept loop
    v_size := greatest(least(p_limit - o_deleted, p_max_kept - v_kept), 100);
    select array_agg(b.id), max(b.dispatched_at)
    into v_ids, v_last
    from (
      select o.id, o.dispatched_at
      from mdm.aa_outbox_event o
      where o.dispatched_at >= o_from
        and o.dispatched_at < p_before
      order by o.dispatched_at
      limit v_size) b;
    delete from mdm.aa_outbox_event e
    -- An array, because a plan that ran the subquery twice would lock and delete more than the limit.
    where e.id = any (array(
      select l.id
      from unnest(v_ids) b (id)
      cross join lateral (
        select o.id
        from mdm.aa_outbox_event o
        where o.id = b.id
          and (o.dispatched_at < p_before) is true  -- it may have been replayed meanwhile
          and (o.dispatched_at < p_dead_before or not exists (
            select from mdm.aa_webhook_delivery d where d.event_id = o.id and d.status <> 'delivered' offset 0)) is true
        for update skip locked) l
      limit p_limit - o_deleted));
    get diagnostics v_count = row_count;
    o_deleted := o_deleted + v_count;
    -- The rest of this batch has not been looked at.
    exit when o_deleted = p_limit and v_count < cardinality(v_ids);
    if coalesce(cardinality(v_ids), 0) < v_size then
      o_from := null;
      return;
    end if;
    v_kept := v_kept + cardinality(v_ids) - v_count;
    -- A whole batch of one microsecond must not stop the search.
    o_from := case when v_count = 0 and v_last = o_from then v_last + interval '1 microsecond' else v_last end;
  end loop;
end
$$;

comment on function mdm._delete_old_events(timestamptz, timestamptz, timestamptz, int, int) is
  'Deletes up to p_limit events that were dispatched from p_from until p_before, oldest first. Keeps those with a dead '
  'delivery, unless they are older than p_dead_before. Private.';
