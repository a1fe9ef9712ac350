"""Claims jobs, and decides how many and when."""
