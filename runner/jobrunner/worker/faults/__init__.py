"""Notices that the runner cannot work."""
