"""Statements that run in an application's own transaction, through whichever driver or ORM it uses.

Nothing here imports a driver, so enqueuing works in a --no-deps installation.
"""
