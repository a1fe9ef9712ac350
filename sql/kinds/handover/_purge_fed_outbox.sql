-- Deletes the old dispatched events from one batch of a platform's outbox, as maintenance/_table_retention.sql
-- describes. It walks by id, because that is the only column known to have an index.
create or replace function mdm._purge_fed_outbox(
  p_before timestamptz,
  p_after text,
  p_limit int,
  out o_deleted int,
  out o_after text)
returns record
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  c_table constant regclass := mdm._fed_outbox();
  c_time constant text := mdm._fed_event_time(c_table);
begin
  perform 'PRAGMA:disable:security_warnings';
  if c_time is null then
    raise exception using errcode = 'MJ005', message = 'no outbox with dispatched_at or created_at feeds ours',
      hint = 'Call mdm.feed_outbox again, or turn the retention off with mdm.set_retention.';
  end if;
  perform mdm.require_visible_table(c_table, '{select, update, delete}');
  execute format('
    with batch as materialized (
      select e.id from %1$s e where %2$s order by e.id limit $2),
    deleted as (
      delete from %1$s d
      where d.id = any (array(
        select e.id
        from %1$s e
        where e.id = any (array(select b.id from batch b))
          and (e.status = ''dispatched'' and %3$s < $1) is true
        for update skip locked))
      returning d.id)
    select (select count(*) from deleted), (select b.id::text from batch b order by b.id offset $2 - 1)',
    c_table, case when p_after is null then 'true' else format('e.id > %L', p_after) end, c_time)
  into o_deleted, o_after
  using p_before, p_limit;
end
$$;
