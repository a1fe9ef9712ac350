-- After a change of a kind's limits: what runs already counts from now on, so that its end wakes others, and whoever may run now is woken.
create or replace function mdm._apply_limits(p_job_kind text)
returns void
language plpgsql
set enable_seqscan = off
set jit = off
as $$
begin
  update mdm.aa_job j
  set limited_by = 'kind ' || p_job_kind
  where j.id = any (array(
    select r.id
    from mdm.aa_job r
    where r.status = 'running'
      and r.job_kind = p_job_kind
      and r.limited_by is null
    for no key update skip locked));
  perform mdm._wake_jobs();
  perform mdm._notify_runners(p_job_kind);
end
$$;

comment on function mdm._apply_limits(text) is 'Lets a change of the limits of a kind take effect on the jobs that run or wait. Private.';
