-- Checks the platform's tables that the built-in kinds use.
\ir adoption.sql
\ir ../platform/references.sql
\ir ../platform/needs.sql
\ir ../platform/ddm_entity_owner.sql
