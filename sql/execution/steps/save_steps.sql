-- Saves the steps of many jobs. It locks the jobs in id order, as finish_jobs and fail_jobs do, so either can follow in
-- the same transaction. The status is compared as text to keep the planner on the primary key.
create or replace function mdm.save_steps(p_job_ids bigint[], p_lease_nos bigint[], p_steps jsonb[])
returns setof bigint
language plpgsql
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set plan_cache_mode = force_generic_plan
set jit = off
as $$
begin
  perform mdm.require_isolation();
  if cardinality(p_job_ids) <> any (array[cardinality(p_lease_nos), cardinality(p_steps)])
    or exists (select from unnest(p_steps) s (steps) where jsonb_typeof(s.steps) <> 'object')
  then
    raise exception using errcode = 'MJ005',
      message = 'the arrays differ in length, or an element of p_steps is not a JSON object',
      hint = 'For each job id pass one lease number and one object, such as {"result": 42}.';
  end if;
  return query
    with leased as materialized (
      select g.id, g.steps
      from (
        select distinct on (u.id, u.lease_no) u.id, u.lease_no, u.steps
        from unnest(p_job_ids, p_lease_nos, p_steps) with ordinality u (id, lease_no, steps, place)
        order by u.id, u.lease_no, u.place desc) g
      cross join lateral (
        select
        from mdm.aa_job j
        where j.id = g.id
          and j.lease_no = g.lease_no
          and j.status::text = 'running'
        for no key update) j),
    saved as (
      insert into mdm.aa_job_step (job_id, name, value)
      select l.id, s.key, mdm._checked_step(s.key, s.value)
      from leased l
      cross join lateral jsonb_each(l.steps) s
      on conflict (job_id, name) do update
      set (value, saved_at) = (excluded.value, excluded.saved_at))
    select l.id
    from leased l;
end
$$;

comment on function mdm.save_steps(bigint[], bigint[], jsonb[]) is
  'Saves steps of many running jobs and returns the ids accepted; a job whose lease is lost is skipped. p_steps has '
  'one object per job, such as {"result": 42}. To store results, call it before finish_jobs in the same transaction. '
  'Raises MJ005 if the arrays differ in length or a step is invalid (see save_step).';
