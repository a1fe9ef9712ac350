-- Longer kind names, and the settings that application code has declared.
call pg_temp.migrate('0012_declarations', $migration$
call pg_temp.lock_table('mdm.aa_job_kind');
-- The new check only allows more names, and the table is small.
alter table mdm.aa_job_kind
  -- squawk-ignore ban-drop-constraint
  drop constraint aa_job_kind_name_check,
  -- squawk-ignore constraint-missing-not-valid
  add constraint aa_job_kind_name_check check (job_kind ~ '^[A-Za-z_][A-Za-z0-9_.:-]*$' and length(job_kind) <= 200);

create table mdm.aa_job_declaration (
  job_kind text primary key,
  settings jsonb not null,
  schedule jsonb,
  superseded jsonb[] not null default '{}'
);

comment on table mdm.aa_job_declaration is 'What application code last declared for each kind. See mdm.declare_job_kind.';
comment on column mdm.aa_job_declaration.job_kind is 'The kind.';
comment on column mdm.aa_job_declaration.settings is 'The declared settings, with durations in seconds.';
comment on column mdm.aa_job_declaration.schedule is 'The declared schedule, or NULL if there is none.';
comment on column mdm.aa_job_declaration.superseded is
  'Earlier declarations as [settings, schedule]. They identify runners that still have old code.';
$migration$);
