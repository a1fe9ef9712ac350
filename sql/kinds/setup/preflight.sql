-- Prepares the database for the built-in kinds. The engine's preflight has already looked for their obstacles.
\ir adoption.sql
\ir ../platform/ddm_entity_owner.sql
\ir lock_tables.sql
\ir lock_platform.sql
