-- An operator may see only a masked key. Producers may not call this, because an application can rely on their having
-- to know a key.
create or replace function mdm.signal_job(
  p_job_id bigint,
  p_value jsonb default null,
  p_options jsonb default null,
  p_actor_principal_id uuid default null)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $$
declare
  c_most_listed constant int := 5;
  c_key constant text := p_options ->> 'key';
  v_options record;
  v_job mdm.aa_job;
  v_wait mdm.aa_job_wait;
  v_keys text[];
  v_shown text[];
  v_address jsonb;
  v_waiting bigint[];
  v_is_sent boolean := false;
begin
  perform mdm.require_isolation();
  if jsonb_typeof(p_options) <> 'object' or p_options - '{key,replace,dry_run}'::text[] <> '{}' then
    raise exception using errcode = 'MJ005', message = 'p_options is not an object, or has an unknown key',
      hint = mdm._json_hint(p_options, 'The options are key, replace and dry_run.');
  end if;
  select o.* into v_options from jsonb_to_record(coalesce(p_options, '{}')) o (replace boolean, dry_run boolean);
  select j.* into v_job from mdm.aa_job j where j.id = p_job_id;
  if not found then
    raise exception using errcode = 'MJ002', message = format('no job %s', coalesce(p_job_id::text, 'NULL')),
      hint = 'Find the jobs that wait with "jobrunner jobs list --needs-signal".';
  end if;

  v_wait := case
    when v_options.replace then mdm._unused_wait(p_job_id)
    else (select w from mdm.aa_job_wait w where w.job_id = p_job_id and w.state = 'open' and not mdm._is_decided(w))
  end;
  select array_agg(s.signal order by s.place),
    mdm._shown_names(p_job_id, array_agg(s.signal order by s.place),
      array_agg(format('%s.%s', v_wait.wait_no, s.place) order by s.place))
  into v_keys, v_shown
  from (
    select i.signal, min(i.place) as place
    from mdm._item_states(p_job_id, v_wait.wait_no) i
    where i.signal is not null
      and i.status = case when v_options.replace then 'done' else 'pending' end
      and (c_key is null or i.signal = c_key
        or i.place = (select l.place from mdm._signal_items(p_job_id, c_key) l where l.wait_no = v_wait.wait_no))
    group by i.signal
    order by place
    limit c_most_listed) s;
  if v_keys is null then
    raise exception using errcode = 'MJ004',
      message = format('job %s %s %s signal', p_job_id,
        case when v_options.replace then 'cannot take a correction of' else 'is not waiting for' end,
        case when c_key is null then 'any' else 'this' end),
      hint = format('See mdm.job_workflow(%s) for its signals.', p_job_id);
  elsif cardinality(v_keys) > 1 then
    raise exception using errcode = 'MJ005', message = format('job %s has several signals', p_job_id),
      hint = format('Also pass the key of one, as it is shown: "%s".', array_to_string(v_shown, '", "'));
  end if;

  v_address := jsonb_build_object('tenant_id', mdm._tenant_or_nil(v_job.tenant_id));
  v_waiting := mdm.find_signal_waiters(v_keys[1], v_address);
  if v_options.dry_run is not true then
    v_is_sent := mdm.put_signal(v_keys[1], p_value, v_address || jsonb_build_object('replace', v_options.replace),
      p_actor_principal_id);
  end if;
  return jsonb_build_object('key', v_shown[1], 'sent', v_is_sent, 'waiting', v_waiting);
end
$$;

comment on function mdm.signal_job(bigint, jsonb, jsonb, uuid) is
  'Sends the signal that a job waits for, so you need not know its key. As with send_signal, a shared signal also '
  'reaches the other jobs that wait for it. If the job waits for several, pass the option key, as job_workflow shows '
  'it. The option replace corrects a signal that the job has received and not acted on, and dry_run sends nothing. '
  'Returns key (as it is shown), sent, and waiting (up to 100 IDs of jobs). Errors: MJ002 no such job; MJ004 it has no '
  'such signal; MJ005 it has several, an option is unknown, or the value is over 64 KiB.';
