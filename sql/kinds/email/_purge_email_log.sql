-- Deletes the old rows without a job from one batch of the email log.
-- The purge function of aa_email_log; see maintenance/_table_retention.sql. The rows of an existing job stay, because
-- they keep a retry or replay from sending the same email again.
create or replace function mdm._purge_email_log(
  p_before timestamptz,
  p_after text,
  p_limit int,
  out o_deleted int,
  out o_after text)
returns record
language plpgsql
set enable_seqscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $$
declare
  v_after bigint := coalesce(p_after::bigint, 0);
begin
  perform mdm.require_visible_rows(p_delete => '{aa_email_log}');
  with batch as materialized (
    select l.id, l.created_at
    from mdm.aa_email_log l
    where l.id > v_after
    order by l.id
    limit p_limit),
  deleted as (
    delete from mdm.aa_email_log l
    where l.id = any (array(
      select o.id
      from mdm.aa_email_log o
      where o.id = any (array(select b.id from batch b))
        and greatest(o.created_at, o.sent_at) < p_before
        and not exists (select from mdm.aa_job j where j.id = o.job_id offset 0)
      for update skip locked))
    returning l.id)
  select (select count(*) from deleted),
    case when count(*) = p_limit and min(b.created_at) < p_before then max(b.id) end
  into o_deleted, o_after
  from batch b;
end
$$;
