"""Commits a handler's writes together with its outcome."""
