-- Cool-downs of single lock keys.
call pg_temp.migrate('0058_key_cool_downs', $migration$
call pg_temp.lock_table('mdm.aa_job_cool_down', 'share');

-- The table has only the cool-downs of the last hour.
-- squawk-ignore require-concurrent-index-creation
create index ix_aa_job_cool_down_keys on mdm.aa_job_cool_down (split_part(limit_name, ' ', 1), ends_at)
  where strpos(limit_name, ' ') > 0;

comment on index mdm.ix_aa_job_cool_down_keys is 'Finds the cool-downs of the lock keys in a limit.';
comment on column mdm.aa_job_cool_down.limit_name is
  'The shared limit, or the kind if it had none. If only one lock key cools down, a space and that key follow.';
$migration$);
