-- Pays for one more unit of a job's own work, from the buckets from which its claim has paid for the first: see
-- limits/_work.sql. Writes aa_job_bucket.
create or replace function mdm.take_token(p_job_id bigint, p_lease_no bigint)
returns boolean
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_ids constant bigint[] := array[p_job_id];
  v_has_buckets boolean;
begin
  perform mdm.require_isolation();
  perform mdm._require_lease(p_job_id, p_lease_no);
  if mdm._is_paused_or_held(p_job_id) then
    return false;
  end if;
  v_has_buckets := mdm._lock_buckets_of_job(p_job_id);
  if not v_has_buckets then
    return null;
  end if;
  if exists (
    select from mdm._buckets_of_jobs(c_ids) b where (mdm._bucket(b.of_limit, b.scope, b.tenant_id)).o_available = 0)
  then
    return false;
  end if;
  perform mdm._take_tokens(c_ids, c_ids);
  return true;
end
$$;

comment on function mdm.take_token(bigint, bigint) is
  'Takes one more token of a running job''s rates, for a further call to its provider. It is for a job that has saved '
  'its earlier calls; any other uses request_token. Returns true, or NULL if the job has no rate. Returns false if a '
  'token is missing, the kind is paused, or a concurrency limit of 0 holds the job. Then call yield_job_for_token: the '
  'next claim brings a token. Call it once in a transaction, and commit soon, because it locks the limits. Errors: '
  'MJ001 the lease is lost; MJ005 the isolation level is above READ COMMITTED.';
