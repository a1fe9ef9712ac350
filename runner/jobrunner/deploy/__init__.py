"""Applies an application's code to a database and a process: installation, registration of kinds, and startup."""
