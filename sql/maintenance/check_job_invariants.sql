-- The invariants of the stored jobs. Tests and operators check them all; maintenance checks a sample at a time, through
-- watch_invariants.
create or replace function mdm.check_job_invariants(
  p_since timestamptz default null,
  p_from bigint default null,
  p_to bigint default null,
  p_entry bigint default null)
returns table (name text, violations bigint, sample text)
language sql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
  select mdm.require_isolation();
  with violation as materialized (
    select r.name, r.job_id
    from mdm._row_violations(p_from, p_to) r
    union all
    select a.name, a.job_id
    from mdm._audit_violations(p_since, p_entry) a
    -- The audit log covers all tenants. Report only the jobs that this login can see.
    where (select mdm.bound_tenants()) is null
      or exists (select from mdm.aa_job j where j.id = a.job_id)
    union all
    select l.name, l.job_id
    from mdm._limit_violations() l)
  select n.name, count(v.job_id), nullif(array_to_string((array_agg(v.job_id order by v.job_id))[:10], ', '), '')
  from unnest(array[
    'running_without_lease', 'pending_but_claimed', 'completed_at_wrong', 'pending_without_attempts_left',
    'more_attempts_than_allowed', 'unregistered_kind', 'audit_row_missing', 'done_twice', 'lock_key_held_twice',
    'limit_exceeded', 'asleep_in_vain', 'closing_job_without_batch', 'step_without_job']) n (name)
  left join violation v on v.name = n.name
  group by n.name
  order by n.name;
$$;

comment on function mdm.check_job_invariants(timestamptz, bigint, bigint, bigint) is
  'Checks the consistency of jobs and their audit rows. Returns a row per invariant with the number of violations and '
  'the first ten job ids. Without arguments it scans whole tables. p_since limits the audit checks '
  '(audit_row_missing, done_twice) to jobs finished after it; infinity skips them. p_entry is the lowest audit id to '
  'read, and must cover those jobs. p_from and p_to limit the other checks to a range of job ids.';
