-- Points a DBA to the few functions that matter, among hundreds. The schema may be the platform's, and so may its
-- comment. `jobrunner uninstall` recognizes ours by its first words too.
do $$
begin
  if exists (
    select
    from pg_catalog.pg_namespace n
    where n.nspname = 'mdm'
      and pg_has_role(n.nspowner, 'usage')
      and coalesce(obj_description(n.oid, 'pg_namespace') like 'Holds mdm jobs.%', true))
  then
    comment on schema mdm is
      'Holds mdm jobs. Start with the functions job_overview, job_warnings, search_jobs, explain_job, enqueue_job, '
      'stop_job, replay_job, pause_kind, resume_kind and set_job_kind. Each has a comment.';
  end if;
end
$$;
