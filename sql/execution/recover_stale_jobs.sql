-- Takes jobs from workers that gave no sign of life for the kind's stale_ttl (S8, D3, D5). The age is tested per kind before the limit,
-- so that long jobs whose kind allows it hide nothing. One bad row does not stop the sweep: it falls back to row by row and passes it over.
create or replace function mdm.recover_stale_jobs(p_limit int default 500)
returns table (job_id bigint, outcome text)
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_kind record;
  v_ids bigint[] := array[]::bigint[];
  v_together bigint[];
  v_id bigint;
begin
  perform mdm._check_limit(p_limit);

  for v_kind in
    select k.job_kind, clock_timestamp() - k.stale_ttl as stale_before
    from mdm.aa_job_kind k
    order by k.priority, k.job_kind
  loop
    v_ids := v_ids || array(
      select j.id
      from mdm.aa_job j
      where j.status = 'running'
        and j.job_kind = v_kind.job_kind
        and j.claimed_at < v_kind.stale_before
        and coalesce(j.heartbeat_at, j.claimed_at) < v_kind.stale_before
      order by j.claimed_at
      limit coalesce(p_limit, 500) - cardinality(v_ids)
      for update skip locked);
    exit when cardinality(v_ids) >= coalesce(p_limit, 500);
  end loop;

  v_together := mdm._crashed_together(v_ids);
  begin
    -- first, since what is returned stays so when this block fails: those whose own recovery is still to come
    update mdm.aa_job j
    set claimed_together = 2
    where j.id = any (array(
      select l.id
      from mdm.aa_job l
      where l.id = any (v_together)
        and l.id <> all (v_ids)
      order by l.id
      for no key update skip locked));
    return query select r.o_job_id, r.o_outcome from mdm._recover_locked(v_ids, v_together) r;
  exception
    when others then
      raise warning 'recovery of % jobs at once failed: %', cardinality(v_ids), sqlerrm using errcode = sqlstate;
      foreach v_id in array v_ids loop
        begin
          return query select r.o_job_id, r.o_outcome from mdm._recover_locked(array[v_id], v_together) r;
        exception
          when others then
            raise warning 'job % cannot be recovered: %', v_id, sqlerrm using errcode = sqlstate;
        end;
      end loop;
  end;
  perform mdm.note_upkeep('recover', cardinality(v_ids));
end
$$;

comment on function mdm.recover_stale_jobs(int) is
  'Recovers up to p_limit (1 to 10,000) running jobs that have had no heartbeat for their kind''s stale_ttl. The '
  'outcome is pending, dlq (no attempts left) or done (superseded by a newer job). The run counts as an attempt, '
  'unless a failover interrupted it or its process held other jobs too; in the latter case the job runs in isolation '
  'from then on. Raises MJ005 for an invalid limit.';
