-- Maintenance of the outbox. A task that fails raises a warning and does not stop the others.
create or replace function mdm.settle_outbox(p_job_ids bigint[] default null)
returns int
language plpgsql
as $$
declare
  c_limit constant int := 500;
  v_part text;
  v_count int;
  v_largest int := 0;
begin
  -- A dead job leaves nothing behind: its deliveries became free with its lease.
  if p_job_ids is not null then
    return 0;
  end if;
  foreach v_part in array array['deliveries', 'orphans', 'events', 'compact', 'jobs', 'wake'] loop
    begin
      case v_part
        when 'deliveries' then v_count := mdm.give_up_deliveries(c_limit);
        when 'orphans' then v_count := mdm._delete_orphaned_deliveries(c_limit);
        when 'events' then v_count := least(mdm._mark_stranded_events(), c_limit);
        when 'compact' then
          select case when c.o_has_more then c_limit else c.o_deleted end
          into v_count
          from mdm._compact_events(c_limit) c;
        when 'jobs' then v_count := mdm._drop_spare_dispatches(c_limit);
        else v_count := mdm.wake_outbox();
      end case;
      v_largest := greatest(v_largest, v_count);
    exception
      when others then
        raise warning 'cleanup: % failed: %', v_part, sqlerrm using errcode = sqlstate;
    end;
  end loop;
  return v_largest;
end
$$;

comment on function mdm.settle_outbox(bigint[]) is
  'Cleanup function of outbox_dispatch. Calls give_up_deliveries and wake_outbox, and deletes the events whose '
  'retention has ended, the deliveries whose endpoint is gone and the jobs that runners of some tenants have made '
  'spare, at most 500 rows each. Marks those of the next 1,000 '
  'events as dispatched that have no open delivery left. Returns the largest of these numbers, or 500 if it should be '
  'called again.';
