"""A mail server on 127.0.0.1 (aiosmtpd) that keeps what it gets, and refuses whom it is told to refuse."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email import message_from_bytes
from email.message import EmailMessage
from email.policy import default
from typing import Any, cast
from weakref import WeakSet

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP

from devkit.demo.ports import free_port

Answer = Callable[[str], str | None]


class Postbox:
    """The handler of aiosmtpd: refuses whom it is told to refuse, and keeps the rest."""

    def __init__(self) -> None:
        self.raw: list[bytes] = []
        self.recipients: list[list[str]] = []
        self.sessions: list[SMTP] = []  # in which each mail has arrived
        self.refused: list[str] = []
        self.on_mail: Answer = lambda address: None
        self.on_rcpt: Answer = lambda address: None
        self.on_data: Answer = lambda address: None

    def __dir__(self) -> list[str]:
        """Hide `mails`, which parses every mail: aiosmtpd reads all attributes for each connection."""
        return [name for name in super().__dir__() if name != "mails"]

    async def handle_MAIL(self, server: Any, session: Any, envelope: Any, address: str, options: Any) -> str:
        refusal = self.on_mail(address)
        if refusal:
            return refusal
        envelope.mail_from = address
        return "250 OK"

    async def handle_RCPT(self, server: Any, session: Any, envelope: Any, address: str, options: Any) -> str:
        refusal = self.on_rcpt(address)
        if refusal:
            self.refused.append(address)
            return refusal
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        refusal = self.on_data(envelope.rcpt_tos[0])
        if refusal:
            return refusal
        self.raw.append(envelope.content)
        self.recipients.append(list(envelope.rcpt_tos))
        self.sessions.append(server)
        return "250 taken"

    @property
    def mails(self) -> list[EmailMessage]:
        """The mails received, parsed."""
        return [message_from_bytes(raw, policy=default) for raw in self.raw]

    @property
    def addressees(self) -> list[str]:
        """Who got one, in the order of arrival."""
        return [address for one in self.recipients for address in one]


class _ClosingController(Controller):
    """Closes its connections before it stops. aiosmtpd leaks those that it has only just accepted."""

    def __init__(self, box: Postbox, **options: Any) -> None:
        super().__init__(box, **options)
        self._sessions: WeakSet[SMTP] = WeakSet()

    def factory(self) -> SMTP:
        session = SMTP(self.handler, **self.SMTP_kwargs)
        self._sessions.add(session)
        return session

    def close(self) -> None:
        asyncio.run_coroutine_threadsafe(self._disconnect(), self.loop).result()
        self.stop()

    async def _disconnect(self) -> None:
        for listener in cast(asyncio.Server, self.server).sockets:
            self.loop.remove_reader(listener.fileno())
        for _ in range(10):  # opening and closing a connection each take a few turns of the loop
            await asyncio.sleep(0)
            for session in list(self._sessions):
                if session.transport is not None and not session.transport.is_closing():
                    cast(asyncio.Transport, session.transport).abort()


@contextmanager
def postbox(**options: Any) -> Iterator[tuple[Postbox, int]]:
    """A mail server on 127.0.0.1: what it got, and its port."""
    box = Postbox()
    controller = _ClosingController(box, hostname="127.0.0.1", port=free_port(), ready_timeout=60, **options)
    controller.start()
    try:
        yield box, controller.port
    finally:
        controller.close()
