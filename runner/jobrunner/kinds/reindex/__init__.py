"""The kind reindex."""
