-- Like release_claims, for a worker that is alive and can say which claim was the last one whose answer it received.
-- The jobs of later claims cannot have started, so they are released as unstarted. A job's absence from p_known_ids
-- would not prove that: the worker may have run the job, and given up on reporting its outcome.
create or replace function mdm.release_lost_claims(
  p_worker_id text,
  p_known_ids bigint[],
  p_last_claimed_at timestamptz)
returns setof bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query select mdm._release_unknown(p_worker_id, p_known_ids, coalesce(p_last_claimed_at, '-infinity'));
end
$$;

comment on function mdm.release_lost_claims(text, bigint[], timestamptz) is
  'Like release_claims, after the answer to a claim was lost. p_last_claimed_at is the latest claimed_at that the '
  'worker has received, or NULL if there is none. Jobs that were claimed later have not started: they count '
  'towards no rate, and can still expire.';
