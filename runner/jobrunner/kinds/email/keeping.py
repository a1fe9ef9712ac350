"""Decides whether a job's SMTP session stays open for the next job.

Opening and ending a session takes eight round trips. But `max_running` does not count an idle session, which may take
the place that another process needs at the server, and a process that gets no session starts a cool-down for all mail.
So the only process that sends mail always keeps its sessions, and one of several only if it is about to use them.
Senders in other databases are not seen. If one starts while this process holds all sessions, it may cool down once.
"""

from dataclasses import dataclass

from jobrunner.model.job import Context
from jobrunner.util.backlog import BacklogAware


@dataclass(slots=True)
class KeepRule:
    """The decision for one job."""

    ctx: Context
    is_only_runner: bool = False  # as of the job's latest mark; a crashed process still counts for up to 90 seconds

    def may_keep(self) -> bool:
        """The pool asks after the job's last mail, and again for as long as the session is idle."""
        if self.ctx.stopping or not isinstance(self.ctx, BacklogAware):
            return False
        return self.is_only_runner or self.ctx.has_backlog
