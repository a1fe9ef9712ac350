"""The kind virus_scan."""
