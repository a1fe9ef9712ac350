"""The database calls of the installer."""
