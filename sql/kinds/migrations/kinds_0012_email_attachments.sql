-- Attachments and headers are as private as an email's text. This adds their keys once, so an operator can still remove
-- them. A new installation has no row yet, and gets the keys from mdm._seed_kinds.
call pg_temp.migrate('kinds_0012_email_attachments', $migration$

update mdm.aa_job_kind k
set redact = k.redact || array(
  select n.key
  from unnest('{attachments,headers}'::text[]) n (key)
  where n.key <> all (k.redact))
where k.job_kind = 'email_send';

$migration$);
