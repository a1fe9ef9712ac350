"""Database connections: opening, retrying and interrupting them. The statements are in `queries`."""
