-- Inserts the rows that the built-in kinds start with.
call mdm._seed_kinds();

-- Beside the engine alone, the names of the built-in kinds were free. The preflight has checked that too, but a limit
-- may have been created since.
do $check$
begin
  perform mdm._refuse('MJ005', format('the shared limit %s has the name of a built-in kind', l.name),
    'Move its kinds to a limit with another name, and drop it.')
  from mdm.aa_job_shared_limit l
  join mdm.aa_job_kind k on k.job_kind = l.name;
end
$check$;

-- The email log outlives an uninstall, and a platform's may name jobs of its own. A new job with such an ID would take
-- its mail for sent, so our IDs continue after them.
do $ids$
begin
  if current_setting('mdm.has_kinds', true) = 'false' then  -- unset if this file is run outside an installation
    perform setval('mdm.aa_job_id_seq', max(l.job_id)::bigint)
    from mdm.aa_email_log l
    having max(l.job_id) >= (select s.last_value from mdm.aa_job_id_seq s);
  end if;
end
$ids$;

-- Asks the cleanup for the last steps of a first installation: see platform_triggers.sql.
insert into mdm.aa_cleanup_position (task, binding, resume_at)
select 'installation', 0, '{}'
where current_setting('mdm.has_kinds', true) = 'false';
