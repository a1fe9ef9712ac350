"""The database calls of operators."""
