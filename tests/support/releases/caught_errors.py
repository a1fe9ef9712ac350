"""A workflow whose steps raise our own exceptions, in three turns. The last release and the checkout run it."""

from jobrunner import Jobs, PermanentError, Signal

jobs = Jobs()


@jobs.handler
def successor():
    pass


@jobs.handler
def continuing(ctx):
    ctx.continue_with(successor.new())


def give_up():
    raise PermanentError("no stock")


FAILURES = {"InvalidSignal": lambda: Signal(""), "CannotWait": continuing.run, "PermanentError": give_up}


@jobs.handler
def catching(job, ctx, log: str):
    def note_and_fail(name, failure):
        with open(log, "a") as file:
            print(job.id, name, file=file)
        failure()

    caught = []
    for turn in (1, 2):
        for name, failure in FAILURES.items():
            try:
                ctx.step(f"{name} {turn}", lambda: note_and_fail(name, failure))  # noqa: B023 - it is called at once
            except Exception as error:
                caught.append(type(error).__name__)
        ctx.wait(f"turn {turn}", Signal(f"turn {turn}", own=True))
    return caught
