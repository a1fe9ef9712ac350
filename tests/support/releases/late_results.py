"""A child that returns its result after finishing, and its parent. Any release can run them."""

from jobrunner import Jobs

jobs = Jobs()


@jobs.handler
def child(ctx):
    with ctx.chunk() as chunk:
        chunk.finish()
    return 7


@jobs.handler
def parent(ctx):
    return [ctx.wait("child", child.new())]
