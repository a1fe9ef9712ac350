-- Signals that keep their Decimals.
call pg_temp.migrate('0077_signal_decimals', $migration$
call pg_temp.lock_table('mdm.aa_job_signal');
alter table mdm.aa_job_signal add column decimals jsonb;

comment on column mdm.aa_job_signal.decimals is
  'Which texts in the value were Python Decimals; NULL or JSON null = none.';
$migration$);
