-- Gives a claimed job fresh tokens of its rate limits. A token allows a job to start only within a short time of its
-- claim. A job that runs in isolation after crashes (run_alone) first waits for the other jobs of its process, and so
-- misses that time. If it were released, another process would claim it, wait for its own jobs, and miss the time too.
-- So the worker keeps the job, and exchanges its old tokens for new ones.
--
-- Claims compete for the same tokens. To win the next token, this function locks the limits up to a quarter of a second
-- before that token is due, and sleeps until then. Writes aa_job and aa_job_bucket.
create or replace function mdm.renew_tokens(p_job_id bigint, p_lease_no bigint)
returns jsonb
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_head_start_seconds constant float8 := 0.25;
  c_ids constant bigint[] := array[p_job_id];
  v_wait_seconds float8;
  v_start_seconds float8;
begin
  perform mdm.require_isolation();
  if not mdm._is_read_committed() then
    raise exception using errcode = 'MJ005', message = 'tokens can be renewed only under READ COMMITTED',
      hint = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
  end if;
  perform mdm._lock_leased(p_job_id, p_lease_no);
  begin
    perform mdm._refund_tokens(c_ids);  -- also locks the limits
    select coalesce(max(coalesce(date_part('epoch', t.o_ready_at - clock_timestamp()), 'infinity'))
      filter (where t.o_available = 0), 0), min(t.o_start_seconds)
    into v_wait_seconds, v_start_seconds
    from mdm._buckets_of_jobs(c_ids) b
    cross join lateral mdm._bucket(b.of_limit, b.scope, b.tenant_id) t;
    if v_wait_seconds > c_head_start_seconds then
      -- The error is caught below, and rolls back the refund. The next call or a release refunds the tokens, and they
      -- must not be refunded twice.
      raise exception using errcode = 'MJ004', message = 'the job has no token yet',
        hint = 'Call again later.';
    end if;
  exception
    when sqlstate 'MJ004' then
      return jsonb_build_object('retry_in', nullif(v_wait_seconds, 'infinity') - 0.8 * c_head_start_seconds);
  end;
  perform pg_sleep(v_wait_seconds);
  perform mdm._take_tokens(c_ids, c_ids);
  update mdm.aa_job j set claimed_at = clock_timestamp(), heartbeat_at = null where j.id = p_job_id;
  return jsonb_build_object('start_within', v_start_seconds);
end
$$;

comment on function mdm.renew_tokens(bigint, bigint) is
  'Exchanges the tokens of a claimed job that has waited too long to start, as one marked run_alone may have to. '
  'Returns {"start_within": seconds} if the job may start now (null = at any time), and moves its claimed_at. '
  'Otherwise it changes nothing, and returns {"retry_in": seconds} (null = the rate is zero). It waits for up to a '
  'quarter of a second. Errors: MJ001 the lease is lost; MJ005 the isolation level is above READ COMMITTED.';
