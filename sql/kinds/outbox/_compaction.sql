-- Returns the time before which events may have been deleted, or NULL if all are kept.
-- The saved positions remember how far a shorter retention has reached, because people raise it once they miss events.
create or replace function mdm._retention_cutoff()
returns timestamptz
language plpgsql
as $$
begin
  return greatest(
    (select clock_timestamp() - k.retention_done
      from mdm.aa_job_kind k
      where k.job_kind = 'outbox_dispatch'
        and k.retention_done >= '0'),
    (select max((p.resume_at ->> 'cutoff')::timestamptz) from mdm.aa_cleanup_position p where p.task = 'events'));
end
$$;

-- Deletes up to p_limit events that were dispatched from p_from until p_before, oldest first. Keeps those with a dead
-- delivery, unless they are older than p_dead_before.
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
  c_first_time constant timestamptz := timestamptz '4714-11-24 00:00:00+00 BC';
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
    -- A whole batch of one microsecond must not stop the search, even at -infinity, where adding has no effect.
    o_from := case
      when v_count = 0 and v_last = o_from then greatest(v_last + interval '1 microsecond', c_first_time)
      else v_last
    end;
  end loop;
end
$$;

-- Deletes up to p_limit events whose retention has ended, and passes at most about 5,000 that must stay. Returns their
-- number, and whether another call would get further.
-- Each event is read when it reaches retention_done, and again at retention_dlq. A slow lap over the older ones finds
-- those that were locked then, or have lost their dead delivery since.
create or replace function mdm._compact_events(p_limit int, out o_deleted int, out o_has_more boolean)
returns record
language plpgsql
as $$
declare
  c_max_kept constant int := 5000;
  c_max_kept_in_lap constant int := 100;
  v_before timestamptz;
  v_dead_before timestamptz;
  v_position jsonb;
  v_pass record;
  v_batch record;
  v_is_saved boolean;
begin
  perform mdm.require_visible_rows('{aa_webhook_delivery}', p_update => '{aa_outbox_event}',
    p_delete => '{aa_outbox_event}');
  select clock_timestamp() - k.retention_done,
    case when k.retention_dlq >= '0' then clock_timestamp() - greatest(k.retention_done, k.retention_dlq) end
  into v_before, v_dead_before
  from mdm.aa_job_kind k
  where k.job_kind = 'outbox_dispatch'
    and k.retention_done >= '0';
  o_deleted := 0;
  o_has_more := false;
  v_position := mdm._read_position('events');
  for v_pass in
    select p.name, p.until, p.max_kept, p.next_start
    from (
      values ('dead', v_dead_before, c_max_kept, v_dead_before), ('delivered', v_before, c_max_kept, v_before),
        ('lap', v_before, c_max_kept_in_lap, null)) p (name, until, max_kept, next_start)
    where p.until is not null
  loop
    exit when o_deleted = p_limit;
    v_batch := mdm._delete_old_events(
      (v_position ->> v_pass.name)::timestamptz, v_pass.until, v_dead_before, p_limit - o_deleted, v_pass.max_kept);
    o_deleted := o_deleted + v_batch.o_deleted;
    o_has_more := o_has_more or (v_batch.o_from is not null and v_pass.name <> 'lap');
    v_position := v_position || jsonb_build_object(v_pass.name, coalesce(v_batch.o_from, v_pass.next_start));
  end loop;
  if o_deleted > 0 then
    v_position := v_position || jsonb_build_object('cutoff', mdm._retention_cutoff());
  end if;
  -- Without a saved position, the next call would read the same events.
  v_is_saved := mdm._save_position('events', v_position);
  o_has_more := o_has_more and v_is_saved;
  perform mdm.note_upkeep('compact', o_deleted);
end
$$;
