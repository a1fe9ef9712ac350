"""The kinds index_sync and gin_backfill."""
