"""Runs several runner processes as one command. The supervisor itself runs no handler.

A Supervisor has one Group for each database, and a group has one Slot for each process. A slot starts a Child, watches
it, recovers its jobs and starts the next. Inside the child, a Link connects an ordinary runner to the supervisor.
"""
