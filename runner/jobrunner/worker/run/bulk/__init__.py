"""Calls of bulk handlers."""
