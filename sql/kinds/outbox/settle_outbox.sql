-- Upkeep of the outbox (S2.4, S2.5). A part that fails is reported and does not stop the others.
create or replace function mdm.settle_outbox(p_job_ids bigint[] default null)
returns int
language plpgsql
as $$
declare
  c_limit constant int := 500;
  v_part text;
  v_most int := 0;
begin
  -- a dispatch leaves nothing of its own behind: what it had taken is free with its lease
  if p_job_ids is not null then
    return 0;
  end if;
  foreach v_part in array array['deliveries', 'compact', 'wake'] loop
    begin
      v_most := greatest(v_most, case v_part
        when 'deliveries' then mdm.give_up_deliveries(c_limit)
        when 'compact' then mdm.compact_outbox(c_limit)
        else mdm.wake_outbox()
      end);
    exception
      when others then
        raise warning 'cleanup: % failed: %', v_part, sqlerrm using errcode = sqlstate;
    end;
  end loop;
  return v_most;
end
$$;

comment on function mdm.settle_outbox(bigint[]) is
  'Cleanup function of outbox_dispatch: give_up_deliveries, compact_outbox and wake_outbox, at most 500 rows each; returns the largest of their numbers.';
