-- Reads open and closed batches as one relation. Plain SQL, so that the planner inlines it and uses the primary keys of
-- both tables.
create or replace function mdm._batches()
returns table (job_id bigint, member_ids bigint[])
language sql
stable
parallel safe
as $$
  select b.job_id, b.member_ids from mdm.aa_job_batch b
  union all
  select c.job_id, c.member_ids from mdm.aa_job_batch_closed c;
$$;

comment on function mdm._batches() is
  'Returns the batches whose members are known: open ones, and those that had failures. Private.';
