-- The cleanup functions read one batch in each round, and remember where the next one starts.
call pg_temp.migrate('kinds_0009_cleanup_position', $migration$

-- Two sessions may each insert a task's first row. A unique task would make one of them wait for the other.
create table mdm.aa_cleanup_position (
  task text,
  binding bigint,
  created_at timestamptz default clock_timestamp(),
  resume_at jsonb not null,
  primary key (task, binding, created_at)
);

comment on table mdm.aa_cleanup_position is
  'Where the cleanup functions of the built-in kinds continue. Without a row, a function starts from the beginning.';
comment on column mdm.aa_cleanup_position.task is 'What is being read, such as the dead jobs of a kind.';
comment on column mdm.aa_cleanup_position.binding is 'A hash of the tenants that the login is bound to; 0 = it sees all.';
comment on column mdm.aa_cleanup_position.created_at is 'When the row was inserted. Only a task''s oldest row is used.';
comment on column mdm.aa_cleanup_position.resume_at is 'The times or keys at which the next batch starts.';

$migration$);
