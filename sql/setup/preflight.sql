-- Checks the database and creates the schema and roles. One transaction, so a refusal leaves nothing behind.
\ir as_installer.sql
\ir schema.sql
\ir no_roles.sql
\ir reserved_names.sql
\ir roles.sql
\ir refuse_downgrade.sql
\ir ../platform/references.sql
\ir ../platform/needs.sql
