-- Until version 0.18.0, a signal that was addressed to a job did not reach its wait for the shared key. Such a signal
-- may be stale by now, so only a person can send it again. The statements read the values, which stay out of the log.
do $$
declare
  v_list text;
begin
  select string_agg(m.entry, E'\n' order by m.job_id, m.entry)
  into v_list
  from (
    select distinct w.job_id,
      format(E'job %s, sent at %s:\n  select mdm.put_signal(%L, s.value, %L) from mdm.get_signal(%L, %L) s;', w.job_id,
        date_trunc('second', g.sent_at), i.signal, jsonb_build_object('job_id', w.job_id), g.key, g.tenant_id) as entry
    from mdm.aa_job_wait w
    cross join lateral mdm._plain_items(w) i
    join mdm.aa_job_signal g on g.key = i.own_key and g.tenant_id is not distinct from i.tenant_id
    where g.job_id is null
      and not mdm._has_own_wait(g.key, g.tenant_id)) m;
  if v_list is not null then
    raise warning 'these workflows wait for a signal that was sent to them before version 0.18.0, and never arrived'
      using hint = E'Run the statement for each answer that still holds. Otherwise send a new one.\n' || v_list;
  end if;
end
$$;
