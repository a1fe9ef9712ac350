"""Turns what a handler returns or raises into an outcome that can be stored."""
