"""The kind cleanup_jobs."""
