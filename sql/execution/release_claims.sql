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
declare
  v_ids bigint[];
begin
  perform mdm._await_claims(p_worker_id);
  v_ids := array(
    select j.id
    from mdm.aa_job j
    where j.status = 'running'
      and j.claimed_by = p_worker_id
      and j.id <> all (coalesce(p_known_ids, '{}'))
    order by j.id
    for no key update skip locked);
  -- With an empty array, the planner may pick any partial index and scan all of it.
  if v_ids = '{}' then
    return;
  end if;
  perform mdm._release_locked(v_ids, array_fill(null::interval, array[cardinality(v_ids)]), null);
  return query
    select l.id
    from unnest(v_ids) l (id);
end
$$;

comment on function mdm.release_claims(text, bigint[]) is
  'Releases the running jobs of p_worker_id, except p_known_ids, and returns their ids. They keep their place and use '
  'no attempt. Call it after the answer to a claim was lost, or for a worker that is known to be dead.';
