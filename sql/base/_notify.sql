-- Wakes the runners. A session that sets mdm.notify to off does without: PostgreSQL cannot prepare a transaction that has notified
-- (two-phase commit), and nothing tells before the PREPARE that there will be one. Runners also look for jobs by themselves.
create or replace function mdm._notify(p_payload text)
returns void
language plpgsql
as $$
begin
  if coalesce(current_setting('mdm.notify', true), '') <> 'off' then
    perform pg_notify('mdm_jobs', p_payload);
  end if;
end
$$;

comment on function mdm._notify(text) is 'Notifies the runners on channel mdm_jobs, unless the setting mdm.notify is off. Private.';
