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
  v_lock_nos int[];
begin
  perform mdm.require_isolation();
  perform mdm._require_lease(p_job_id, p_lease_no);
  select array_agg(mdm._lock_no_of_bucket(b.of_limit, b.scope, b.tenant_id))
  into v_lock_nos
  from mdm._buckets_of_jobs(c_ids) b;
  if v_lock_nos is null then
    return null;
  end if;
  perform mdm._lock_buckets(v_lock_nos);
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
  'Takes one more token of a running job''s rates, for a further call to its provider. Returns true, or NULL if the '
  'job has no rate. After false, call yield_job: the next claim brings a token. Commit soon, because it locks the '
  'limits. Errors: MJ001 the lease is lost; MJ005 the isolation level is above READ COMMITTED.';
