"""A platform with its own tables, and the steps of the manual that adopt the jobs on it."""
