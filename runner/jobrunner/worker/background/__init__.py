"""Keeps the leases and the registry current, and recovers the jobs of dead runners."""
