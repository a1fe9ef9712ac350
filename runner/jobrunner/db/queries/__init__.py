"""Typed calls of the functions in schema mdm, grouped by caller."""
