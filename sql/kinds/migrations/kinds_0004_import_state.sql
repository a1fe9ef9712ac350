-- Imports act in order of submission, can merge, and store no dangling reference. The platform may own aa_import, so
-- these tables add no column and no foreign key to it. mdm.settle_imports removes the rows of deleted imports.
call pg_temp.migrate('kinds_0004_import_state', $migration$

create table mdm.aa_import_state (
  import_id uuid primary key,
  job_id bigint,
  submitted_at timestamptz,
  is_done boolean not null default false,
  is_merge boolean not null default false,
  exact_keys boolean not null default false,
  source jsonb,
  progress jsonb
);

comment on table mdm.aa_import_state is 'The options of each import, and its place in the order of submission.';
comment on column mdm.aa_import_state.import_id is 'The row of mdm.aa_import.';
comment on column mdm.aa_import_state.job_id is 'The job that submitted it. Imports act in the order of this id.';
comment on column mdm.aa_import_state.submitted_at is 'When it was submitted.';
comment on column mdm.aa_import_state.is_done is 'Whether it finished. If so, a new submission gives it a new place.';
comment on column mdm.aa_import_state.is_merge is 'Whether entities keep the attributes that a row does not name.';
comment on column mdm.aa_import_state.exact_keys is 'Whether keys that differ in case name different entities.';
comment on column mdm.aa_import_state.source is 'The columns and formats of its file, for exporting rejected rows.';
comment on column mdm.aa_import_state.progress is 'The counts and sample changes so far; NULL unless it is under way.';

create table mdm.aa_import_link (
  import_id uuid,
  row_no int,
  target_row_no int,
  primary key (import_id, row_no, target_row_no)
);

comment on table mdm.aa_import_link is 'References between the rows of an unfinished import.';
comment on column mdm.aa_import_link.import_id is 'The row of mdm.aa_import.';
comment on column mdm.aa_import_link.row_no is 'The row that holds the reference.';
comment on column mdm.aa_import_link.target_row_no is 'The row that creates the entity it names.';

$migration$);
