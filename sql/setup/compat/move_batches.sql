-- Batches had tables of their own until version 0.4.0. They move in the transaction that replaces the functions, so
-- that old and new ones each find them. drop_batch_tables.sql moves what a call in flight has locked or added.
create or replace procedure pg_temp.move_batches()
language plpgsql
as $$
declare
  c_role constant text := current_setting('role');
begin
  if to_regclass('mdm.aa_job_batch') is null then
    return;
  end if;
  call pg_temp.act_as('mdm_owner');
  with open as (
    delete from mdm.aa_job_batch b
    where b.job_id in (select l.job_id from mdm.aa_job_batch l for update skip locked)
    returning b.job_id, b.member_ids),
  closed as (
    delete from mdm.aa_job_batch_closed c
    where c.job_id in (select l.job_id from mdm.aa_job_batch_closed l for update skip locked)
    returning c.job_id, c.member_ids),
  -- Without roles, a bound installer cannot see the tenant of every callback. Bound runners then get no events for
  -- that batch, and close it in their maintenance.
  batch as materialized (
    select b.*, (select j.tenant_id from mdm._all_jobs j where j.id = b.job_id) as tenant_id
    from (select o.*, 'open' as state from open o union all select c.*, 'closed' from closed c) b),
  wait as (
    insert into mdm.aa_job_wait (job_id, wait_no, state, size, closed_at)
    select b.job_id, 0, b.state, cardinality(b.member_ids), case when b.state = 'closed' then clock_timestamp() end
    from batch b
    on conflict do nothing),
  item as (
    insert into mdm.aa_job_wait_item (job_id, wait_no, place, tenant_id, child_id)
    select b.job_id, 0, row_number() over (partition by b.job_id order by m.id), b.tenant_id, m.id
    from batch b
    cross join lateral unnest(b.member_ids) m (id)
    on conflict do nothing)
  insert into mdm.aa_job_wait_event (tenant_id, waiter_id)
  select b.tenant_id, b.job_id from batch b where b.state = 'open';
  if found then
    perform mdm._notify_schedules();
  end if;
  perform set_config('role', c_role, false);
end
$$;

call pg_temp.move_batches();
