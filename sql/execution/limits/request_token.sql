-- Pays for one more unit of a job that cannot return to the queue, because it would repeat its earlier units. If a
-- token is missing, claims are kept from taking it. Otherwise each token could start one more job, which would then
-- wait too, until all workers were waiting. Writes aa_job_bucket.
--
-- Rejected: taking the token on credit. A job would spend the tokens of its other rates long before its call, and would
-- miss a change of the rate or a cool-down while it waits.
create or replace function mdm.request_token(p_job_id bigint, p_lease_no bigint)
returns double precision
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_ids constant bigint[] := array[p_job_id];
  v_has_buckets boolean;
  v_ready_at timestamptz;
  v_now timestamptz;
begin
  perform mdm.require_isolation();
  perform mdm._require_lease(p_job_id, p_lease_no);
  v_has_buckets := mdm._lock_buckets_of_job(p_job_id);
  if not v_has_buckets then
    return null;
  end if;
  v_ready_at := (select max(t.ready_at) from mdm._next_tokens_of_job(p_job_id) t);
  v_now := clock_timestamp();
  if v_ready_at = 'infinity' then
    return 'infinity'::float8;
  elsif v_ready_at > v_now then
    perform mdm._keep_token(t.of_limit, t.scope, t.tenant_id, v_ready_at - t.ready_at)
    from mdm._next_tokens_of_job(p_job_id) t
    where isfinite(t.ready_at);  -- a rate may have been set to 0 since the last statement
    return date_part('epoch', v_ready_at - v_now);
  end if;
  perform mdm._take_tokens(c_ids, c_ids);
  return 0;
end
$$;

comment on function mdm.request_token(bigint, bigint) is
  'Like take_token, for a job that would repeat a call if it returned to the queue. Returns 0 if it has taken a token, '
  'or NULL if the job has no rate. Otherwise it returns the seconds until the next token, and keeps claims from taking '
  'that. Commit, and call it again after that time, or after a second to notice a changed rate. Returns infinity at a '
  'rate of 0: call yield_job_for_token then. It ignores pauses and concurrency limits. Errors: MJ001 the lease is '
  'lost; MJ005 the isolation level is above READ COMMITTED.';
