-- Only the owner reads floors, because they name lock keys.
call pg_temp.migrate('0040_floor_privacy', $migration$
call pg_temp.lock_table('mdm.aa_job_floor');
-- Without a policy, pg_read_all_data sees no row. It is not forced, so the engine's functions see all.
alter table mdm.aa_job_floor enable row level security;
$migration$);
