-- Releases the jobs that a worker claimed without knowing it, because the answer to its claim was lost. They would
-- otherwise wait for the stale_ttl. The server may still be executing that claim, so this first waits for it.
create or replace function mdm.release_claims(p_worker_id text, p_known_ids bigint[] default '{}')
returns setof bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
begin
  perform mdm.require_isolation();
  return query select mdm._release_unknown(p_worker_id, p_known_ids, null);
end
$$;

comment on function mdm.release_claims(text, bigint[]) is
  'Releases the running jobs of p_worker_id, except p_known_ids, and returns their ids. They keep their position in '
  'the queue and use no attempt. Call it after the answer to a claim was lost, or for a worker that is known to be '
  'dead.';
