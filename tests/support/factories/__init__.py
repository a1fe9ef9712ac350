"""Functions that create and inspect rows for tests."""
