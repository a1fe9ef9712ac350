-- An unsubscribe URL holds the recipient's token. This adds its key once, so an operator can still remove it.
-- A new installation has no row yet, and gets the key from mdm._seed_kinds.
call pg_temp.migrate('kinds_0006_unsubscribe_url', $migration$

update mdm.aa_job_kind k
set redact = array_append(k.redact, 'unsubscribe_url')
where k.job_kind = 'email_send'
  and 'unsubscribe_url' <> all (k.redact);

$migration$);
