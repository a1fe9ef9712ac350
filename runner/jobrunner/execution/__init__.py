"""The rules of an attempt: what a handler may do with `ctx`, and how the attempt ends.

The runner and `jobrunner.testing` share the context (`attempt`), the call of the handler (`outcome`), steps and waits
(`workflows`) and the rules of bulk calls (`bulk`). They differ only in storage and connection: `worker.run.context` or
`inline`. `inline_waits` belongs to the latter, and stays here because stored errors name its module.
"""
