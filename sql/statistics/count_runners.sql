-- Counts live runners. A standby has no record of them, so it answers NULL rather than 0.
create or replace function mdm.count_runners(p_job_kind text default null)
returns bigint
language plpgsql
stable
parallel safe
security definer
set search_path = pg_catalog, pg_temp
as $$
begin
  perform mdm.require_isolation();
  return (
    select count(*)
    from mdm._live_runners() r
    where p_job_kind is null
      or p_job_kind = any (r.kinds)
    having not pg_is_in_recovery());
end
$$;

comment on function mdm.count_runners(text) is
  'Counts the live runners that serve a kind, or all live runners if p_job_kind is NULL. Returns NULL on a standby.';
