-- The engine's migrations, in order. Each is applied once and never edited after its release.
-- Version 0.1.0 kept no checksums, so 0001 to 0009 also run on its databases and add only what is missing.
\ir ../migrations/0001_schema.sql
\ir ../migrations/0002_types.sql
\ir ../migrations/0003_platform.sql
\ir ../migrations/0004_tables.sql
\ir ../migrations/0005_indexes.sql
\ir ../migrations/0006_seed.sql
\ir ../migrations/0007_hooks.sql
\ir ../migrations/0008_limits_and_schedules.sql
\ir ../migrations/0009_workers.sql
\ir ../migrations/0010_statistics.sql
\ir ../migrations/0011_failed_attempts.sql
\ir ../migrations/0012_declarations.sql
\ir ../migrations/0013_schedule_controls.sql
\ir ../migrations/0014_closed_batches.sql
\ir ../migrations/0015_holds.sql
\ir ../migrations/0016_isolation.sql
\ir ../migrations/0017_sweep_pause.sql
\ir ../migrations/0018_table_retention.sql
\ir ../migrations/0019_rates_and_order.sql
\ir ../migrations/0020_key_order.sql
\ir ../migrations/0021_buckets.sql
\ir ../migrations/0022_values.sql
\ir ../migrations/0023_floors.sql
\ir ../migrations/0024_floor_triggers.sql
\ir ../migrations/0025_warn_after.sql
\ir ../migrations/0026_runner_health.sql
