-- Progress of the batch that a job belongs to.
create or replace function mdm.job_batch(p_job_id bigint)
returns table (callback_id bigint, jobs int, pending int, running int, done int, dlq int, failed int, estimated boolean)
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
set enable_seqscan = off
set jit = off
as $$
declare
  c_sample constant numeric := 10000;
  v_stride int;
begin
  perform mdm.require_isolation();
  select w.job_id, w.size
  into callback_id, jobs
  from (
    select p_job_id
    union all
    select i.job_id from mdm.aa_job_wait_item i where i.child_id = p_job_id and i.wait_no = 0) b (id)
  cross join lateral (select o.job_id, o.size from mdm.aa_job_wait o where o.job_id = b.id and o.wait_no = 0 offset 0) w
  -- A login that can see the callback can see the whole batch.
  where (select true from mdm.aa_job c where c.id = w.job_id)
  limit 1;
  if not found then
    return;
  end if;

  v_stride := ceil(jobs / c_sample)::int;
  estimated := v_stride > 1;
  select v_stride * count(*) filter (where i.status = 'pending')::int,
    v_stride * count(*) filter (where i.status = 'running')::int,
    v_stride * count(*) filter (where i.status = 'done')::int,
    v_stride * count(*) filter (where i.status = 'dlq')::int,
    v_stride * count(*) filter (where i.status = 'failed')::int
  into pending, running, done, dlq, failed
  from generate_series(v_stride, jobs, v_stride) s (place)
  cross join lateral (select o.status from mdm._item_states(callback_id, 0) o where o.place = s.place offset 0) i;
  return next;
end
$$;

comment on function mdm.job_batch(bigint) is
  'Returns the batch that a job belongs to or is the callback of, with its job counts by status. Counts are estimated '
  'for batches of more than 10,000 jobs. Returns no row once every job of the batch has succeeded; the callback''s '
  'payload then holds the counts.';
