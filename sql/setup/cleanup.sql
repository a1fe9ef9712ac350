-- Runs after the new functions are committed. Each file commits by itself, so no lock is held for long.
\ir tenant_trigger.sql
\ir yoyo_tables.sql
\ir restrict_indexer.sql
\ir await_old_calls.sql
\ir drop_superseded.sql
\ir drop_obsolete.sql
\ir row_security.sql
