"""Failures that are not the job's fault, and so use no attempt."""
