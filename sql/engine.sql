-- Installs or upgrades the engine without the built-in kinds: psql -f sql/engine.sql
-- A database owner without CREATEROLE adds -v no_roles=on to the first run.
\set ON_ERROR_STOP on
\set engine_alone on
\ir install.sql
\unset engine_alone
