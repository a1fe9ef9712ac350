-- Deleting floors works under a publication.
call pg_temp.migrate('0033_floor_identity', $migration$
call pg_temp.lock_table('mdm.aa_job_floor');
alter table mdm.aa_job_floor replica identity full;
$migration$);
