"""The runner's typed calls of the functions in schema mdm, grouped by caller."""
