"""Sends several SMTP commands in one round trip (RFC 2920), and notices a server that only claims to allow that."""

import math
import smtplib
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

# Each try can cost a timeout. The pause ends because a lost connection may have had another cause.
PAUSE_SECONDS: Final = 3600.0
# An unknown command, or a bad sequence of commands.
CONFUSED: Final = (500, 502, 503)


class Pipelining:
    """What a process has learned about one server. All its sessions with the server share it."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._failed_at = -math.inf

    def is_available(self, smtp: smtplib.SMTP) -> bool:
        """Return whether the server offers pipelining, and has not failed at it lately."""
        return smtp.has_extn("pipelining") and self._clock() - self._failed_at >= PAUSE_SECONDS

    def exchange(self, smtp: smtplib.SMTP, commands: Collection[str], *, has_worked: bool) -> list[tuple[int, bytes]]:
        """Return a reply for each command. Raises OSError if one is missing, because the others may then be misplaced.

        If pipelining `has_worked` in this session, a server that hangs up has more likely reached a limit.
        """
        try:
            smtp.send("".join(f"{command}\r\n" for command in commands))
            _acknowledge_at_once(smtp)
            replies = [smtp.getreply() for _ in commands]
        except OSError as error:  # that includes the errors of smtplib, which reports a timeout as a lost connection
            if not has_worked or isinstance(error.__context__, TimeoutError):
                self._failed_at = self._clock()
            raise
        first_refusal = next((reply for reply in replies if reply[0] >= 400), None)
        if first_refusal is not None and first_refusal[0] in CONFUSED:
            self._failed_at = self._clock()
            raise smtplib.SMTPResponseException(*first_refusal)
        return replies


def _acknowledge_at_once(smtp: smtplib.SMTP) -> None:
    """Keep Linux from delaying TCP's acknowledgements by 40 ms, until the next write.

    A server that uses Nagle's algorithm holds back its further replies until the first one is acknowledged.
    """
    if smtp.sock is not None and hasattr(socket, "TCP_QUICKACK"):
        with suppress(OSError):
            smtp.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
