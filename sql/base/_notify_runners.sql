-- Tells idle runners that a job of this kind can be claimed.
create or replace function mdm._notify_runners(p_job_kind text)
returns void
language plpgsql
as $$
begin
  perform mdm._notify(p_job_kind)
  where exists (
    select
    from mdm.aa_job_runner r
    where r.hungry
      and r.expires_at > clock_timestamp()
      and p_job_kind = any (r.kinds));
end
$$;

comment on function mdm._notify_runners(text) is 'Notifies on channel mdm_jobs when a runner for the kind waits for work. Private.';
