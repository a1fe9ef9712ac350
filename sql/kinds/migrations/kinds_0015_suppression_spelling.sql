-- A suppression holds whatever its capitals or white space. Mail goes on while the index is built, and only new entries
-- wait. obstacles/suppression_index.sql asks a platform for the same index on its own list.
call pg_temp.migrate('kinds_0015_suppression_spelling', $migration$

call pg_temp.if_stand_in('mdm.aa_email_suppression', $$
  call pg_temp.lock_table('mdm.aa_email_suppression', 'share');
  create index if not exists ix_aa_email_suppression_spelling on mdm.aa_email_suppression (
    lower(regexp_replace(address collate ucs_basic,
      E'[\\s\\u00a0\\u2000-\\u200f\\u2028-\\u202f\\u205f\\u2060\\u3000\\ufeff]', '', 'g')));
  call pg_temp.lock_table('mdm.aa_email_suppression');
  alter table mdm.aa_email_suppression drop constraint if exists aa_email_suppression_address_check;
  comment on column mdm.aa_email_suppression.address is 'The address. Capitals and white space do not matter.';
$$);

$migration$);
