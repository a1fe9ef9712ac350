"""Stores the outcomes of jobs, together with their writes."""
