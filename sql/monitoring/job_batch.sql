-- Progress of the batch that a job belongs to. A callback is enqueued just before its jobs, so its ID is near theirs.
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
  c_nearest constant int := 100;
  c_sample constant numeric := 10000;
  v_member_ids bigint[];
  v_stride int;
begin
  select n.job_id, n.member_ids
  into callback_id, v_member_ids
  from (
    (select b.job_id, b.member_ids from mdm._batches() b where b.job_id <= p_job_id
      order by b.job_id desc limit c_nearest)
    union all
    (select b.job_id, b.member_ids from mdm._batches() b where b.job_id > p_job_id order by b.job_id limit c_nearest)) n
  where (n.job_id = p_job_id or p_job_id = any (n.member_ids))
    -- A login that can see the callback can see the whole batch.
    and (select true from mdm.aa_job c where c.id = n.job_id)
  limit 1;
  if not found then
    return;
  end if;

  jobs := cardinality(v_member_ids);
  v_stride := ceil(jobs / c_sample)::int;
  estimated := v_stride > 1;
  v_member_ids := array(
    select m.id from unnest(v_member_ids) with ordinality m (id, place) where m.place % v_stride = 0);
  select v_stride * count(*) filter (where j.status = 'pending')::int,
    v_stride * count(*) filter (where j.status = 'running')::int,
    v_stride * count(*) filter (where j.status = 'done')::int,
    v_stride * count(*) filter (where j.status = 'dlq')::int,
    v_stride * count(*) filter (where j.status = 'failed')::int
  into pending, running, done, dlq, failed
  from mdm.aa_job j
  where j.id = any (v_member_ids);
  return next;
end
$$;

comment on function mdm.job_batch(bigint) is
  'Returns the batch that a job belongs to or is the callback of, with its job counts by status. Counts are estimated '
  'for batches of more than 10,000 jobs. Only the 200 batches nearest to the job''s ID are searched. Returns no row '
  'once every job of the batch has succeeded; the callback''s payload then holds the counts.';
