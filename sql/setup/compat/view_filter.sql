-- Until 0.5.0 the views of base/_all_jobs.sql named mdm_owner, so they were empty in a dump without owners. Replacing
-- them blocks every claim, so it has this short transaction to itself. It queues for the first view only.
do $$
declare
  c_filter constant text := $f$where has_table_privilege('mdm.aa_job'::regclass, 'trigger with grant option')$f$;
  c_statements constant text := (
    select string_agg(s.statement, $next$; set local lock_timeout = '1ms'; $next$ order by c.relname)
    from pg_catalog.pg_class c
    cross join format('create or replace view %s as %s %s',
      c.oid::regclass, split_part(pg_get_viewdef(c.oid), 'WHERE', 1), c_filter) s (statement)
    where c.oid in (to_regclass('mdm._all_jobs'), to_regclass('mdm._all_jobs_whole'))
      and pg_get_viewdef(c.oid) like '%CURRENT_USER%');
begin
  if c_statements is not null then
    call pg_temp.run_with_retries($lock$set local lock_timeout = '1500ms';$lock$ || c_statements);
  end if;
end
$$;
