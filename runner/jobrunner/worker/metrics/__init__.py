"""What a runner counts, and how it is exported."""
