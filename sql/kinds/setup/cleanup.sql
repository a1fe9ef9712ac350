-- Runs after the engine's cleanup.
\ir drop_obsolete.sql
