-- Deleting notes of floors works under a publication.
call pg_temp.migrate('0034_note_identity', $migration$
call pg_temp.lock_table('mdm.aa_job_floor_note');
alter table mdm.aa_job_floor_note replica identity full;
$migration$);
