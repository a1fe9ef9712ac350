"""The kind outbox_dispatch."""
