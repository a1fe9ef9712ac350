"""Steps and workflows: what a handler saves, and how a later run of it is made to see the same.

Start with `workflow`, where each call begins. It uses `steps` for `ctx.step`, and `waits` for `ctx.wait` and
`ctx.sleep`. `history` has the rule that joins them.
"""
