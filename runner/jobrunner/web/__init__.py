"""The web dashboard.

The process has no privileges of its own. Users log in as database roles, and PostgreSQL decides what each may do.
"""
