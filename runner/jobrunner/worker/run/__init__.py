"""Runs handlers in workers, and enforces their timeouts."""
