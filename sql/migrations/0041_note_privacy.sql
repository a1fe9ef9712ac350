-- Only the owner reads the notes of floors, because they name lock keys.
call pg_temp.migrate('0041_note_privacy', $migration$
call pg_temp.lock_table('mdm.aa_job_floor_note');
alter table mdm.aa_job_floor_note enable row level security;
$migration$);
