-- The running jobs that were alone in their claim, and yet went silent together with one of these: claimed_by is the process that had them.
-- Nobody can tell which of them killed it. The recovery of some is still to come, because their kind has a longer stale_ttl.
-- A worker shows itself every third of the stale_ttl: it was dead half a stale_ttl after its last sign at the latest. Two jobs belong
-- together when both can have died at one moment.
create or replace function mdm._silent_together(p_job_ids bigint[])
returns bigint[]
language plpgsql
stable
parallel safe
as $$
begin
  if cardinality(p_job_ids) = 0 then
    return p_job_ids;
  end if;
  return array(
    with silent as materialized (
      select j.id, j.claimed_by, j.claimed_together,
        coalesce(j.heartbeat_at, j.claimed_at) as seen_at,
        coalesce(j.heartbeat_at, j.claimed_at) + k.stale_ttl / 2 as dead_at
      from mdm.aa_job_kind k
      join mdm.aa_job j on j.job_kind = k.job_kind
      where j.status = 'running'
        and j.claimed_by = any (array(select r.claimed_by from mdm.aa_job r where r.id = any (p_job_ids))))
    select s.id
    from silent s
    where s.claimed_together = 1
      and exists (
        select
        from silent o
        where o.id <> s.id
          and o.claimed_by = s.claimed_by
          and (o.id = any (p_job_ids) or s.id = any (p_job_ids))
          and o.seen_at <= s.dead_at
          and s.seen_at <= o.dead_at));
end
$$;

comment on function mdm._silent_together(bigint[]) is
  'Running jobs, these and others, that were claimed alone and went silent in the same process at the same time as one of these. Private.';
