-- Ends jobs whose key has a newer generation as done, "superseded by <id>", with an audit row that says so (D6): their work will be
-- done with the newer payload. The caller has locked the rows. One statement looks for all of them: a look for each took half of a claim.
create or replace function mdm._retire_superseded(p_job_ids bigint[], p_actor_principal_id uuid)
returns setof bigint
language plpgsql
as $$
declare
  v_job record;
begin
  for v_job in
    -- materialized, since a condition on the key would lure the planner into a walk over the index of all keys
    with given as materialized (
      select j.id, j.tenant_id, j.job_kind, j.idempotency_key, j.key_no
      from mdm.aa_job j
      where j.id = any (p_job_ids))
    select g.id, g.tenant_id, g.job_kind, n.id as newest_id
    from given g
    -- in two parts, as mdm._newest_of_key
    cross join lateral (
      (select o.id
      from mdm.aa_job o
      where o.tenant_id = g.tenant_id
        and o.job_kind = g.job_kind
        and o.idempotency_key = g.idempotency_key
        and o.key_no > g.key_no
      order by o.key_no desc
      limit 1)
      union all
      (select o.id
      from mdm.aa_job o
      where g.tenant_id is null
        and o.tenant_id is null
        and o.job_kind = g.job_kind
        and o.idempotency_key = g.idempotency_key
        and o.key_no > g.key_no
      order by o.tenant_id desc, o.key_no desc
      limit 1)) n
    where g.idempotency_key is not null
    order by g.id
  loop
    update mdm.aa_job j
    set status = 'done',
      completed_at = clock_timestamp(),
      last_error = format('superseded by %s', v_job.newest_id)
    where j.id = v_job.id;
    perform mdm.write_audit('job_done', p_actor_principal_id, v_job.tenant_id, 'job', v_job.id::text,
      jsonb_build_object('job_kind', v_job.job_kind, 'superseded_by', v_job.newest_id));
    return next v_job.id;
  end loop;
end
$$;

comment on function mdm._retire_superseded(bigint[], uuid) is
  'Ends those of the locked jobs whose key has a newer generation as done and returns their ids. Private.';
