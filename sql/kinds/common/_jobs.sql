-- How the built-in kinds look up their jobs.

-- Whether jobs of a kind are enqueued at all. Triggers and the upkeep ask first: the platform's own writes go on while a kind is switched off,
-- and what they ask for waits.
create or replace function mdm._is_enabled(p_job_kind text)
returns boolean
language sql
stable
parallel safe
as $$
  select exists (
    select
    from mdm.aa_job_kind k
    where k.job_kind = p_job_kind
      and k.enabled);
$$;

comment on function mdm._is_enabled(text) is 'Whether the kind is registered and enabled. Private.';

-- The job that a handler works on. Whoever holds the lease of one kind gets nothing of another: neither its secrets nor its marks.
create or replace function mdm._claimed_job(p_job_id bigint, p_lease_no bigint, p_kinds text[])
returns mdm.aa_job
language plpgsql
set enable_seqscan = off
set jit = off
as $$
declare
  v_job mdm.aa_job;
begin
  perform mdm.check_lease(p_job_id, p_lease_no);
  select j.*
  into v_job
  from mdm.aa_job j
  where j.id = p_job_id;
  if v_job.job_kind <> all (p_kinds) then
    perform mdm._refuse('MJ005', format('job %s must be of kind %s', p_job_id, array_to_string(p_kinds, ' or ')),
      format('job_kind: %s', v_job.job_kind), format('Pass a claimed job of kind %s.', array_to_string(p_kinds, ' or ')));
  end if;
  return v_job;
end
$$;

comment on function mdm._claimed_job(bigint, bigint, text[]) is
  'Returns the job that holds this lease. Errors: MJ001 lease lost, MJ005 wrong job kind. Private.';

-- The dead and the stopped jobs of a kind: few, so what they left behind is looked for from here. A function because its plan has to be
-- pinned, as that of find_jobs: the upkeep must not read the whole table for them.
create or replace function mdm._dead_jobs(p_job_kind text)
returns bigint[]
language plpgsql
stable
parallel safe
set enable_seqscan = off
set jit = off
as $$
begin
  return array(
    select j.id
    from mdm.aa_job j
    where j.status in ('dlq', 'failed')
      and j.job_kind = p_job_kind);
end
$$;

comment on function mdm._dead_jobs(text) is 'Ids of the jobs of a kind that are dlq or failed and that the login may see. Private.';

-- The payloads of a kind's jobs that wait or run. Two probes, since one with "status in" uses none of the partial indexes.
create or replace function mdm._open_payloads(p_job_kind text, p_without bigint[])
returns setof jsonb
language sql
stable
parallel safe
as $$
  select j.payload
  from mdm.aa_job j
  where j.job_kind = p_job_kind
    and j.status = 'pending'
    and not exists (select from unnest(p_without) w (id) where w.id = j.id)
  union all
  select j.payload
  from mdm.aa_job j
  where j.job_kind = p_job_kind
    and j.status = 'running';
$$;

comment on function mdm._open_payloads(text, bigint[]) is
  'Returns the payloads of a kind''s visible pending and running jobs, except the pending jobs in p_without. Private.';
