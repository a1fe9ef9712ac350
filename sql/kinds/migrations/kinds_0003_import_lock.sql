-- Imports of one tenant and type begin in turn. They lock a row, because any login could hold an advisory lock against them.
call pg_temp.migrate('kinds_0003_import_lock', $migration$

create table mdm.aa_import_lock (
  slot int primary key
);

comment on table mdm.aa_import_lock is 'Rows that imports lock while they match their keys.';
comment on column mdm.aa_import_lock.slot is 'A hash of tenant and entity type, from 0 to 1023.';

$migration$);
