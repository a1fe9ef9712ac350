"""The rules of an attempt: what a handler may do with `ctx`, and how the attempt ends.

The runner (`worker.context`) and `jobrunner.testing` both apply them, so that a handler behaves alike in either.
"""
