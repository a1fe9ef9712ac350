-- Optional retention for the stand-in tables that would otherwise grow forever.
call pg_temp.migrate('0018_table_retention', $migration$
create table mdm.aa_job_retention (
  table_name text primary key,
  purge_function text not null,
  retention interval,
  resume_after text);

comment on table mdm.aa_job_retention is 'The tables whose old rows maintenance can delete. See mdm.set_retention.';
comment on column mdm.aa_job_retention.table_name is 'A table in schema mdm.';
comment on column mdm.aa_job_retention.purge_function is 'The function in schema mdm that deletes a batch of its rows.';
comment on column mdm.aa_job_retention.retention is 'How long rows are kept; NULL = forever.';
comment on column mdm.aa_job_retention.resume_after is 'The key at which the last batch ended; NULL = start over.';
$migration$);
