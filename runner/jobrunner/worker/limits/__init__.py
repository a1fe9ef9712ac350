"""Rates and cool-downs: those that the database keeps, and those of this process."""
