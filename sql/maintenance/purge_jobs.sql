-- Deletes finished jobs that are past their kind's retention, oldest first within each kind. A NULL or negative
-- retention keeps them forever. A dead or stopped job leaves a snapshot in the audit log, as when it is discarded. The
-- newest job of an idempotency key stays as long as an older one could still run, since it is the only evidence that
-- the older one is superseded. A dead job that blocks its lock key stays, or the key would go on without anybody's
-- decision.
create or replace function mdm.purge_jobs(p_limit int default 1000)
returns int
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
declare
  v_kind record;
  v_ids bigint[] := array[]::bigint[];
  v_all_deleted boolean := true;
begin
  perform mdm._check_limit(p_limit);

  for v_kind in
    select k.job_kind, k.strict_order, s.status, clock_timestamp() - s.retention as completed_before
    from mdm.aa_job_kind k
    cross join lateral (values
      ('done'::mdm.job_status, k.retention_done),
      ('dlq', k.retention_dlq),
      ('failed', k.retention_failed)) s (status, retention)
    where s.retention >= '0'
    -- Done jobs first: dead ones may be held up by their kind's cleanup function, and must not use up the limit.
    order by s.status
  loop
    v_ids := v_ids || case v_kind.status
      when 'done' then array(
        select j.id
        from mdm.aa_job j
        where j.status = 'done'
          and j.job_kind = v_kind.job_kind
          and j.completed_at < v_kind.completed_before
          and (j.key_no = 0 or not mdm._has_older_generation(j.tenant_id, j.job_kind, j.idempotency_key, j.key_no))
        order by j.completed_at
        limit coalesce(p_limit, 1000) - cardinality(v_ids)
        for update skip locked)
      else array(
        select j.id
        from mdm.aa_job j
        where j.status in ('dlq', 'failed')
          and j.status = v_kind.status
          and not (v_kind.strict_order and mdm._is_dead_blocker(j))
          and j.job_kind = v_kind.job_kind
          and j.completed_at < v_kind.completed_before
          and (j.key_no = 0 or not mdm._has_older_generation(j.tenant_id, j.job_kind, j.idempotency_key, j.key_no))
        order by j.completed_at
        limit coalesce(p_limit, 1000) - cardinality(v_ids)
        for update skip locked)
      end;
    exit when cardinality(v_ids) >= coalesce(p_limit, 1000);
  end loop;

  begin
    perform mdm._delete_jobs(v_ids, 'retention', null);
  exception
    when others then
      -- A kind's cleanup function failed for its dead jobs, perhaps on a lock. Retry in groups, so that only those jobs
      -- stay.
      for v_kind in
        select j.job_kind, array_agg(j.id order by j.id) as ids
        from mdm.aa_job j
        where j.id = any (v_ids)
        group by j.job_kind, j.status = 'done'
      loop
        begin
          perform mdm._delete_jobs(v_kind.ids, 'retention', null);
        exception
          when others then
            raise warning 'jobs of kind % cannot be purged: %', v_kind.job_kind, sqlerrm using errcode = sqlstate;
            v_all_deleted := false;
            v_ids := array(select i.id from unnest(v_ids) i (id) where i.id <> all (v_kind.ids));
        end;
      end loop;
  end;
  if v_all_deleted then
    perform mdm.note_upkeep('purge', cardinality(v_ids));
  end if;
  return cardinality(v_ids);
end
$$;

comment on function mdm.purge_jobs(int) is
  'Deletes up to p_limit (1 to 10,000) finished jobs that are past their kind''s retention, and returns the count. '
  'Audit rows stay, and dead or cancelled jobs are audited as job_discard. A job is kept if its kind''s cleanup '
  'function fails, while an older job with the same idempotency key is not done, or while it is dead and blocks its '
  'lock key under strict_order. Errors: MJ005 invalid limit.';
