"""Handlers as the documentation of the first release taught them."""

from jobrunner.errors import PermanentError, RetryLater, Snooze


def write(job, ctx):
    ctx.connection().execute("select mdm.check_lease(%s, %s)", (job.id, job.lease_no))
    ctx.connection().execute("insert into public.effect values (%s)", (job.id,))


def plain(job, ctx):
    errors = {
        "retry": RetryLater(3600, "busy"),
        "dead": PermanentError("no"),
        "snooze": Snooze(3600, "later"),
        "bug": ValueError("bug"),
    }
    if "raise" in job.payload:
        raise errors[job.payload["raise"]]


def hang(job, ctx):
    ctx.connection().execute("select pg_sleep(600)")


HANDLERS = {"hang": hang, "write": write, "plain": plain}
