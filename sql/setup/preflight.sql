-- Checks the database and creates the schema and roles. One transaction, so a refusal leaves nothing behind.
\ir act_as/installer.sql
\ir schema.sql
\ir roles.sql
-- After the roles, which give the installer access to what is installed.
\ir revision.sql
\ir check_upgrade.sql
\ir ../platform/references.sql
\ir ../platform/needs.sql
